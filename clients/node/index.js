// A test cluster: the HTTP API of `kvorum test-cluster`, and the commands that use its members.
// index.d.ts describes each function.

const http = require('node:http');
const querystring = require('node:querystring');
const { text: readText } = require('node:stream/consumers');
const { Kubernetes } = require('./kubernetes.js');
const { KvorumError, Process, findBinary, run } = require('./process.js');

// Longer than the cluster waits for a leader, so that its own error arrives first.
const TIMEOUT_MS = 60_000;
const SCHEDULE_TIMEOUT_MS = 600_000;
// Longer than kvorum waits for a program of Kubernetes.
const KUBERNETES_TIMEOUT_MS = 300_000;
// The start gets this much more if it may have to download Kubernetes.
const DOWNLOAD_MS = 1_800_000;

// Each of these is a method in camel case. It takes the words of the action, and then its options.
const ACTIONS = [
  'start',
  'kill',
  'stop',
  'restart',
  'pause',
  'resume',
  'cut',
  'isolate',
  'partition',
  'delay-network',
  'no-leader',
  'heal',
  'delay-disk',
  'fail-disk',
  'fill-disk',
  'free-disk',
  'move-leader',
  'add-member',
  'remove-member',
  'advance-clock',
  'isolate-client',
  'delay-client',
  'drop-connections',
  'lose-response',
  'fail-request',
  'delay-request',
  'late-write',
  'hold-response',
  'fail-read',
  'advance-revision',
  'hold-watch',
  'delay-watch',
  'cancel-watch',
  'compact',
  'compact-watch',
  'expire-tokens',
  'save-snapshot',
  'restore-snapshot',
  'quiet',
];

/** @param {import('./index.js').Options} options */
async function startCluster({ timeout = TIMEOUT_MS, attach, ...options } = {}) {
  const endpoints = process.env.KVORUM_TEST_ENDPOINTS;
  if (attach && endpoints) {
    const rootPassword = process.env.ETCDCTL_USER?.match(/^root:(.*)/s)?.[1];
    // Faults of clients affect only these endpoints.
    return Object.assign(await attachCluster({ rootPassword, timeout }), { endpoints: endpoints.split(',') });
  }
  const binary = findBinary();
  const flags = optionWords(options).map((option) => `--${option}`);
  const child = new Process(binary, ['test-cluster', ...flags]);
  return new Cluster(await child.ready(timeout), binary, options.rootPassword, timeout, child);
}

/** @param {import('./index.js').Options} options */
function startServer(options = {}) {
  return startCluster({ ...options, members: 1 });
}

/** @param {import('./index.js').Options} options */
async function attachCluster({ rootPassword, timeout = TIMEOUT_MS } = {}) {
  const control = process.env.KVORUM_TEST_CLUSTER ?? '';
  if (!control.startsWith('http://')) {
    throw new KvorumError('$KVORUM_TEST_CLUSTER has no URL; run this program with `kvorum run`');
  }
  return new Cluster(JSON.parse(await request(control, 'GET', '/', timeout)), findBinary(), rootPassword, timeout);
}

/** @param {import('./index.js').KubernetesOptions} options */
async function startKubernetes({ timeout: givenTimeout, apply, webhook, ...options } = {}) {
  const timeout = givenTimeout ?? KUBERNETES_TIMEOUT_MS;
  const mayDownload = options.kubernetesVersion || process.env.KVORUM_KUBERNETES_VERSION;
  const binary = findBinary();
  // These lists have commas between their items.
  const lists = { apply: apply?.toString(), webhook: webhook?.toString() };
  const flags = optionWords({ ...options, ...lists, writeOut: 'json' }).map((option) => `--${option}`);
  const directory = process.cwd();
  return Kubernetes.start(async () => {
    const child = new Process(binary, ['kubernetes', ...flags], directory);
    const ready = await child.ready(givenTimeout ?? timeout + (mayDownload ? DOWNLOAD_MS : 0));
    const store = new Cluster(ready.store, binary, undefined, timeout, child);
    return { variables: ready.variables, store, post: (path) => request(store.control, 'POST', path, store.timeout) };
  });
}

/**
 * Returns `name=value` for each option that has a value.
 * @param {object} options
 */
function optionWords(options) {
  return Object.entries(options)
    .filter(([, value]) => value !== undefined)
    .map(([name, value]) => `${name.replace(/[A-Z]/g, '-$&').toLowerCase()}=${[value].flat().join(' ')}`);
}

/** @param {string} control @param {string} method @param {string} path @param {number} timeout */
async function request(control, method, path, timeout, body = '') {
  const name = `${method} ${path}`;
  const signal = AbortSignal.timeout(timeout);
  /** @type {http.IncomingMessage} */
  let response;
  let text;
  try {
    response = await new Promise((resolve, reject) => {
      // Unlike the global agent, a new one uses no proxy.
      http.request(control, { method, path, signal, agent: false }, resolve).on('error', reject).end(body);
    });
    text = await readText(response);
  } catch (error) {
    if (signal.aborted) throw new KvorumError(`${name} has no answer after ${timeout} ms; raise the timeout`);
    throw new KvorumError(`${name}: ${error}; the cluster has probably stopped, see its log`);
  }
  if (response.statusCode !== 200) {
    const isJson = response.headers['content-type'] === 'application/json';
    throw new KvorumError(`${name}: ${isJson ? JSON.parse(text).error : text}`);
  }
  const verdict = response.headers['kvorum-failed'];
  if (method === 'POST' && verdict) {
    // The header does not encode "%", so decodeURIComponent could refuse it.
    const reason = querystring.unescape(String(verdict));
    throw Object.assign(new KvorumError(`the schedule has failed: ${reason}`), { report: text });
  }
  return text;
}

/** @type {Set<Cluster>} The clusters whose faults are not checked yet. */
const unchecked = new Set();
// A test need not close its cluster. The rejection then fails its process.
process.on('beforeExit', () => Promise.all(Array.from(unchecked, (cluster) => cluster.checkFaults())));

class Cluster {
  #binary;
  #rootPassword;
  #process;
  #allowsFaultsWithoutEffect = false;

  /**
   * @param {import('./index.js').Cluster} ready
   * @param {string} binary
   * @param {string | undefined} rootPassword
   * @param {number} timeout
   * @param {InstanceType<typeof Process>} [child]
   */
  constructor(ready, binary, rootPassword, timeout, child) {
    this.endpoints = ready.endpoints;
    this.control = ready.control;
    this.pid = ready.pid;
    this.cacert = ready.cacert;
    this.cert = ready.cert;
    this.key = ready.key;
    this.timeout = timeout;
    this.#binary = binary;
    this.#rootPassword = rootPassword;
    this.#process = child;
  }

  async close() {
    const child = this.#process;
    if (!child) return;
    const checked = this.checkFaults();
    this.#process = undefined;
    try {
      await checked;
    } finally {
      process.stderr.write(await child.end(this.timeout));
    }
  }

  allowFaultsWithoutEffect() {
    this.#allowsFaultsWithoutEffect = true;
  }

  async checkFaults() {
    unchecked.delete(this);
    // The faults of `kvorum run` can keep those of the test from their requests.
    if (!this.#process) return;
    const isAllowed = this.#allowsFaultsWithoutEffect;
    this.#allowsFaultsWithoutEffect = false;
    const asked = this.#request('POST', '/faults-without-effect');
    if (isAllowed) {
      await Promise.allSettled([asked]);
      return;
    }
    const { faults } = JSON.parse(await asked);
    if (faults.length === 0) return;
    const advice = 'If the test expects that, call allowFaultsWithoutEffect() of the cluster.';
    throw new KvorumError([...faults, advice].join('\n'));
  }

  log() {
    return this.#process?.log() ?? '';
  }

  /** @param {string} key @param {string} value */
  async put(key, value) {
    if (typeof key !== 'string' || typeof value !== 'string') {
      throw new TypeError('the key and the value must be strings');
    }
    // Standard input can be longer than an argument, but not empty.
    await this.#run(['etcdctl', 'put', '--', key, ...(value ? [] : [''])], value);
  }

  /** @param {string} key */
  async get(key) {
    const { kvs } = JSON.parse(await this.etcdctl('get', '--write-out=json', '--', key));
    return kvs && Buffer.from(kvs[0].value ?? '', 'base64').toString();
  }

  /** @param {string[]} args */
  etcdctl(...args) {
    return this.#run(['etcdctl', ...args]);
  }

  /** @param {string} file @param {string[]} flags */
  async saveState(file, ...flags) {
    await this.#run(['state', 'save', ...flags, '--', file]);
  }

  /** @param {string} file @param {string[]} flags */
  diffState(file, ...flags) {
    return this.#run(['state', 'diff', ...flags, '--', file]);
  }

  /** @param {string} file @param {string[]} flags */
  async resetState(file, ...flags) {
    await this.#run(['state', 'reset', ...flags, '--', file]);
  }

  /** @param {string[]} args */
  async #run(args, stdin = '') {
    const variables = {
      ETCDCTL_ENDPOINTS: (await this.leader()).client_url,
      ETCDCTL_CACERT: this.cacert,
      ETCDCTL_CERT: this.cert,
      ETCDCTL_KEY: this.key,
      ETCDCTL_USER: this.#rootPassword && `root:${this.#rootPassword}`,
    };
    return run(this.#binary, args, variables, stdin, this.timeout);
  }

  async members() {
    return JSON.parse(await this.#request('GET', '/members')).members;
  }

  async leader() {
    return JSON.parse(await this.#request('GET', '/leader'));
  }

  report(format = 'json') {
    return this.#request('GET', `/report?${new URLSearchParams({ format })}`);
  }

  /** @param {string} text @param {import('./index.js').ScheduleOptions} options */
  schedule(text, { format = 'json', maxUnavailable, timeout = SCHEDULE_TIMEOUT_MS } = {}) {
    const query = new URLSearchParams({ format, ...(maxUnavailable && { 'max-unavailable': maxUnavailable }) });
    return request(this.control, 'POST', `/schedule?${query}`, timeout, text);
  }

  /** @param {string} method @param {string} path */
  #request(method, path) {
    return request(this.control, method, path, this.timeout);
  }

  /** @param {string[]} words */
  async do(...words) {
    if (this.#process) unchecked.add(this);
    const path = words.filter((word) => !word.includes('=')).map(encodeURIComponent);
    const options = words.filter((word) => word.includes('='));
    const query = options.map((option) => encodeURIComponent(option).replace('%3D', '=')).join('&');
    await this.#request('POST', `/${path.join('/')}${query && '?'}${query}`);
  }

  /** @param {string} client */
  async addClient(client) {
    return JSON.parse(await this.#request('POST', `/add-client/${encodeURIComponent(client)}`)).endpoints;
  }

  /** @param {string} lease */
  expireLease(lease) {
    return this.do('expire-lease', `key=${lease}`);
  }

  /** @param {string} lease */
  holdRenewals(lease) {
    return this.do('hold-renewals', `key=${lease}`);
  }
}

for (const action of ACTIONS) {
  const name = action.replace(/-(.)/g, (_, letter) => letter.toUpperCase());
  /** @this {Cluster} @param {(string | object | undefined)[]} args */
  const method = function (...args) {
    const words = args.flatMap((word = {}) => (typeof word === 'object' ? optionWords(word) : String(word)));
    return this.do(action, ...words);
  };
  Object.assign(Cluster.prototype, { [name]: method });
}

module.exports = { KvorumError, attachCluster, findBinary, startCluster, startKubernetes, startServer };
