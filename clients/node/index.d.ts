/** The flags of `kvorum test-cluster`, and a timeout. */
export interface Options {
  /** The default is 3. */
  members?: number;
  /** "etcd", the default: requests during a change of leader fail as in etcd. "kvorum": they are retried. */
  errors?: 'etcd' | 'kvorum';
  /** Flags for each member, such as "--max-txn-ops=10". */
  memberFlags?: readonly string[];
  /** Clients need TLS and a certificate. */
  tls?: boolean;
  /** Adds the user root with this password, and enables authentication. */
  rootPassword?: string;
  /** Runs each member as a process of this program, such as etcd. */
  program?: string;
  logLevel?: 'debug' | 'info' | 'warn' | 'error';
  /** Milliseconds for the start and for each call. The default is one minute. */
  timeout?: number;
  /** Inside `kvorum run` or `explore`, use that cluster. The flags then have no effect. */
  attach?: boolean;
}

/** Which requests or watchers a fault affects. The default is the next write, or all watchers. */
export interface Selector {
  prefix?: string;
  client?: string;
  method?: string;
  count?: number;
  probability?: number;
}

export type Format = 'json' | 'html' | 'svg' | 'text';

export interface ScheduleOptions {
  /** The default is "json". */
  format?: Format;
  /** The schedule fails if writes or reads are unavailable for longer than this duration. */
  maxUnavailable?: string;
  /** Milliseconds for the whole schedule. The default is ten minutes. */
  timeout?: number;
}

/** A member, with its active faults. */
export interface Member {
  name: string;
  id: string;
  client_url: string;
  state: string;
  is_leader: boolean;
  term: number;
  faults: string[];
}

/** A start, an action or a command has failed or timed out. The text includes that of the server. */
export class KvorumError extends Error {
  /** The report of a schedule that has failed. */
  report?: string;
}

/** Returns the binary in $KVORUM, or else that of this platform's package, or else the one in $PATH. */
export function findBinary(): string;

/** Starts a cluster, by default of three members. It ends with `close`, or with this process. */
export function startCluster(options?: Options): Promise<Cluster>;

/** Starts one server, which is a cluster of one member. */
export function startServer(options?: Omit<Options, 'members'>): Promise<Cluster>;

/** Returns the cluster of the `kvorum run` that has started this program. */
export function attachCluster(options?: Pick<Options, 'rootPassword' | 'timeout'>): Promise<Cluster>;

/** The flags of `kvorum kubernetes`, and a timeout. */
export interface KubernetesOptions {
  /** Downloads this version once, such as "1.36". Without it, the programs of Kubernetes must be installed. */
  kubernetesVersion?: string;
  /** Files or directories with manifests. */
  apply?: string | readonly string[];
  /** Also runs kube-controller-manager. */
  controllers?: boolean;
  /** The number of simulated nodes. It implies `controllers`. */
  nodes?: number;
  /** The number of members of the store. The default is 1. */
  members?: number;
  /** "NAMESPACE/SERVICE=PORT": the API server reaches this Service at a local port. */
  webhook?: string | readonly string[];
  /** "NAMESPACE/NAME": `kubeconfig` has only the rights of this service account. */
  serviceAccount?: string;
  /** The store demands a client certificate. */
  tls?: boolean;
  apiServerFlags?: string | readonly string[];
  /** Keeps the logs of the servers in this directory. */
  logDir?: string;
  /** Milliseconds for the start and for each call. The default is five minutes, and half an hour more for a download. */
  timeout?: number;
}

/**
 * Starts a Kubernetes control plane and saves its objects. It ends with `close`, or with this process.
 *
 * From then on, this process cannot connect directly to your real cluster, but its child processes can.
 * KUBECONFIG names the control plane while it is the only one, and otherwise no cluster.
 */
export function startKubernetes(options?: KubernetesOptions): Promise<Kubernetes>;

/** A running control plane. Each failure is a KvorumError. */
export interface Kubernetes {
  /** The path of a kubeconfig. It has all rights, or those of `serviceAccount`. */
  readonly kubeconfig: string;
  /** The path of one that always has all rights. */
  readonly adminKubeconfig: string;
  /** The environment for a process that must use this control plane, and no other cluster. */
  readonly env: Record<string, string>;
  /** Its store, for faults such as `store.kill('leader')`. */
  readonly store: Cluster;
  /** Waits until no object changes. `reset` then returns to these objects. */
  save(): Promise<void>;
  /**
   * Ends all faults, and puts the saved objects, kubeconfigs and webhook certificates back. After an action that
   * cannot be undone, such as `advanceClock`, it starts a new control plane, which has other kubeconfigs and another
   * `store`. At its end, it fails if a fault has had no effect, so call it in `afterEach`.
   */
  reset(): Promise<void>;
  /**
   * Returns the writes since the last reset, or since a time of `Date.now()`, with a command that opens the cluster as
   * it was after each. It ends all faults, and saves the cluster in a file. With node:test, each failed test prints this.
   */
  describeFailure(name?: string, began?: number): Promise<string>;
  /** Ends the control plane, and writes kvorum's warnings to standard error. */
  close(): Promise<void>;
}

/**
 * A running cluster. An action resolves when it has taken effect. Each failure is a KvorumError.
 *
 * A member is "m1", "m2", ..., "leader", "follower" or "all". A duration is a text such as "200ms".
 */
export interface Cluster {
  /** The client URLs at the start. `members` also has those of added members. */
  readonly endpoints: string[];
  /** The URL of the HTTP API. */
  readonly control: string;
  readonly pid: number;
  /** With `tls`, this, `cert` and `key` are the paths of the files that a client needs. */
  readonly cacert?: string;
  readonly cert?: string;
  readonly key?: string;
  /** Each call fails after so many milliseconds. */
  timeout: number;

  /** Ends the cluster, unless it is attached, and writes its log to standard error. It includes `checkFaults`. */
  close(): Promise<void>;
  /** Fails if a fault since the last check has had no effect. If tests share the cluster, call it in `afterEach`. */
  checkFaults(): Promise<void>;
  /** Lets the next check pass although a fault has had no effect. */
  allowFaultsWithoutEffect(): void;
  /** Returns the last 64 KiB of the members' log. It is empty if the cluster is attached or closed. */
  log(): string;

  // Keys. These commands go to the leader.

  /** Writes a key. */
  put(key: string, value: string): Promise<void>;
  /** Returns the value of a key, or undefined if there is no such key. */
  get(key: string): Promise<string | undefined>;
  /** Runs `kvorum etcdctl` and returns its output. */
  etcdctl(...args: string[]): Promise<string>;
  /** Saves the keys in a file. The flags are those of `kvorum state`, such as "--prefix=/jobs/". */
  saveState(file: string, ...flags: string[]): Promise<void>;
  /** Returns the keys that differ from the saved ones, as text. It is empty if none does. */
  diffState(file: string, ...flags: string[]): Promise<string>;
  /** Puts the saved keys back, and deletes the added ones. */
  resetState(file: string, ...flags: string[]): Promise<void>;

  // Queries, reports and schedules.

  /** Returns the members. */
  members(): Promise<Member[]>;
  /** Waits for a leader that a majority follows. Fails at once if there can be none. */
  leader(): Promise<Member>;
  /** Returns what has happened since the start. The default format is "json". */
  report(format?: Format): Promise<string>;
  /** Runs a fault schedule and returns its report. Fails if the report's verdict is a failure. */
  schedule(text: string, options?: ScheduleOptions): Promise<string>;

  // Actions.

  /** Applies any action. A word such as "count=2" is an option. */
  do(...words: string[]): Promise<void>;
  /** Begins the faults of `kvorum run --start request`. */
  start(): Promise<void>;
  /** Returns endpoints for this named client only. */
  addClient(client: string): Promise<string[]>;
  /** Ends the lease of this key, the lease with this ID, or "all". */
  expireLease(lease: string): Promise<void>;
  /** Ends a member at once, as SIGKILL does. */
  kill(member: string): Promise<void>;
  /** Shuts a member down gracefully. */
  stop(member: string): Promise<void>;
  /** Starts a member again. "all" starts those that are down. */
  restart(member: string): Promise<void>;
  /** Makes a member hang with open connections, as SIGSTOP does. */
  pause(member: string): Promise<void>;
  /** Ends a pause. */
  resume(member: string): Promise<void>;
  /** Lets nothing pass from one member to another. The other direction still works. */
  cut(sender: string, receiver: string): Promise<void>;
  /** Cuts a member off from all others. */
  isolate(member: string): Promise<void>;
  /** Cuts the network between groups, such as "m1,m2" and "m3". */
  partition(...groups: string[]): Promise<void>;
  /** Delays what a member sends to others and gets from them. */
  delayNetwork(member: string, duration: string): Promise<void>;
  /** Returns when no member has a leader, and keeps it so for the duration. */
  noLeader(duration: string): Promise<void>;
  /** Ends all faults. Members that are down stay down. */
  heal(): Promise<void>;
  /** Delays each sync of a member's log. */
  delayDisk(member: string, duration: string): Promise<void>;
  /** Makes a member's next sync fail, so that it stops. */
  failDisk(member: string): Promise<void>;
  /** Makes a member refuse writes, as with a full disk. */
  fillDisk(member: string): Promise<void>;
  /** Makes a member with a full disk accept writes again. */
  freeDisk(member: string): Promise<void>;
  /** Transfers leadership to a member. */
  moveLeader(member: string): Promise<void>;
  /** Adds a member and starts it. */
  addMember(): Promise<void>;
  /** Removes a member from the cluster. */
  removeMember(member: string): Promise<void>;
  /** Lets leases expire as if the duration had passed. */
  advanceClock(duration: string): Promise<void>;
  /** Lets nothing pass between a named client and the members. */
  isolateClient(client: string): Promise<void>;
  /** Delays what a named client sends and gets. */
  delayClient(client: string, duration: string): Promise<void>;
  /** Breaks the connections of a named client. */
  dropConnections(client: string): Promise<void>;
  /** Applies a write, and answers that it timed out. */
  loseResponse(selector?: Selector): Promise<void>;
  /** Refuses a request with an error of etcd, such as "leader-changed". */
  failRequest(error: string, selector?: Selector): Promise<void>;
  /** Applies a request late, even if its client has given up. */
  delayRequest(duration: string, selector?: Selector): Promise<void>;
  /** Answers that a write timed out, and applies it after the next one to its key. */
  lateWrite(selector?: Selector): Promise<void>;
  /** Applies a write, and stays silent until its client gives up, or for 7 seconds. */
  holdResponse(selector?: Selector): Promise<void>;
  /** Refuses a read and its repetitions, until its client gives up. */
  failRead(selector?: Selector): Promise<void>;
  /** Puts and deletes a key, as another client could. */
  advanceRevision(): Promise<void>;
  /** Holds back the events of watchers until the faults are healed. */
  holdWatch(selector?: Selector): Promise<void>;
  /** Delays the events of watchers. */
  delayWatch(duration: string, selector?: Selector): Promise<void>;
  /** Ends the streams of watchers with an error. */
  cancelWatch(selector?: Selector): Promise<void>;
  /** Compacts up to the current revision. */
  compact(): Promise<void>;
  /** Lets a compaction pass watchers, and ends all holds of watchers. */
  compactWatch(selector?: Selector): Promise<void>;
  /** Answers no renewal of a lease until it has expired. It takes a key, an ID, "one" or "all". */
  holdRenewals(lease: string): Promise<void>;
  /** Lets all tokens of logins expire. */
  expireTokens(): Promise<void>;
  /** Saves a snapshot, which can be restored later. */
  saveSnapshot(): Promise<void>;
  /** Restores the saved snapshot on all members, so that the revision goes back. */
  restoreSnapshot(): Promise<void>;
  /** Ends all faults and schedules, and restarts the members that are down. */
  quiet(): Promise<void>;
}
