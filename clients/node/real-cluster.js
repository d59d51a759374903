// Keeps the code in this process and its children away from the developer's real Kubernetes cluster.

const { randomUUID } = require('node:crypto');
const fs = require('node:fs');
const net = require('node:net');
const { homedir } = require('node:os');
const path = require('node:path');
const { KvorumError } = require('./process.js');

// A kubeconfig whose server cannot exist. After a missing file, some clients would read ~/.kube/config.
const NO_CLUSTER = `
apiVersion: v1
kind: Config
current-context: none
contexts: [{name: none, context: {cluster: none, user: none}}]
clusters: [{name: none, cluster: {server: "http://kvorum-hides-your-cluster.invalid"}}]
users: [{name: none, user: {token: none}}]
`;
// KUBECONFIG if that cannot be written. The first file exists. The second stops those that skip it.
const UNREADABLE = '/dev/null:/dev/null/kvorum-hides-your-cluster';
// Other names for KUBECONFIG. Without them, a program could fall back to ~/.kube/config too.
const ALIASES = ['KUBE_CONFIG', 'KUBE_CONFIG_PATH'];
// The beginnings of the variables that select a cluster without KUBECONFIG.
const OF_OTHER_CLUSTERS = [
  'KUBERNETES_SERVICE_HOST',
  'KUBERNETES_SERVICE_PORT',
  'KUBERNETES_PORT',
  'KUBERNETES_MASTER',
  'KUBERNETES_AUTH_',
  'KUBERNETES_CERTS_',
  'HELM_KUBE',
  'K8S_AUTH_',
  'KUBE_HOST',
  'KUBE_CTX',
  'KUBE_CONFIG',
  'KUBE_CLIENT_',
  'KUBE_CLUSTER_CA_',
  'KUBE_INSECURE',
  'KUBE_IN_CLUSTER_CONFIG',
  'KUBE_LOAD_CONFIG_FILE',
  'KUBE_PASSWORD',
  'KUBE_PROXY_URL',
  'KUBE_TLS_SERVER_NAME',
  'KUBE_TOKEN',
  'KUBE_USER',
];
const SERVER = /\bserver["']?\s*:\s*["']?https:\/\/\[?([^\s"',}/]+?)\]?(?::(\d+))?(?=[\s"',}/]|$)/g;

let isHidden = false;
/** @type {Set<string>} Each is "host:port". */
const realServers = new Set();
/** @type {Set<string>} Those of the control planes that run. */
const kubeconfigs = new Set();

// Lets clients find no real cluster for the rest of this process.
function hide() {
  if (isHidden) return;
  isHidden = true;
  const { KUBECONFIG = '', KUBERNETES_SERVICE_HOST, KUBERNETES_SERVICE_PORT } = process.env;
  const files = [path.join(homedir(), '.kube/config')];
  if (path.dirname(KUBECONFIG) === process.env.KVORUM_KUBERNETES_DIRECTORY) kubeconfigs.add(KUBECONFIG);
  else files.push(...KUBECONFIG.split(path.delimiter));
  for (const server of files.flatMap(serversIn)) realServers.add(server);
  if (KUBERNETES_SERVICE_HOST) realServers.add(`${KUBERNETES_SERVICE_HOST}:${KUBERNETES_SERVICE_PORT || 443}`);
  // A module may have created a client when it was imported.
  if (realServers.size > 0) refuseRealServers();
  for (const name of Object.keys(process.env)) {
    if (ALIASES.includes(name)) continue;
    if (OF_OTHER_CLUSTERS.some((prefix) => name.startsWith(prefix))) delete process.env[name];
  }
  direct();
}

/**
 * Lets clients find this control plane, while it is the only one.
 * @param {string} kubeconfig
 */
function addPlane(kubeconfig) {
  // With --secure-port, it can have the address of a cluster that does not run.
  for (const server of serversIn(kubeconfig)) realServers.delete(server);
  kubeconfigs.add(kubeconfig);
  direct();
}

/** @param {string} kubeconfig */
function removePlane(kubeconfig) {
  kubeconfigs.delete(kubeconfig);
  direct();
}

function direct() {
  const kubeconfig = kubeconfigs.size === 1 ? [...kubeconfigs][0] : writeNoCluster();
  process.env.KUBECONFIG = kubeconfig;
  for (const name of ALIASES) {
    if (name in process.env) process.env[name] = kubeconfig;
  }
}

// Returns the path of NO_CLUSTER. It is in the cache, because a child process can outlive this one.
function writeNoCluster() {
  try {
    const directory = path.resolve(process.env.XDG_CACHE_HOME || path.join(homedir(), '.cache'), 'kvorum');
    const file = path.join(directory, 'no-cluster.kubeconfig');
    fs.mkdirSync(directory, { recursive: true });
    // Other tests may read the file at this time.
    const draft = `${file}.${randomUUID()}`;
    fs.writeFileSync(draft, NO_CLUSTER, { mode: 0o444 });
    fs.renameSync(draft, file);
    return file;
  } catch {
    return UNREADABLE;
  }
}

/** @param {string} file */
function serversIn(file) {
  try {
    const found = fs.readFileSync(file, 'utf8').matchAll(SERVER);
    return Array.from(found, ([, host, port = 443]) => `${host.toLowerCase()}:${port}`);
  } catch {
    // No client can use a file that cannot be read.
    return [];
  }
}

// All clients of HTTP and TLS connect through this method.
function refuseRealServers() {
  const connect = net.Socket.prototype.connect;
  /** @this {net.Socket} @param {unknown[]} args */
  net.Socket.prototype.connect = function (...args) {
    const { host, port } = Object(args.flat()[0]);
    if (!realServers.has(`${host}:${port}`)) return Reflect.apply(connect, this, args);
    const error = new KvorumError(
      `${host}:${port} is your real Kubernetes cluster, which a test must not reach; ` +
        'create the client after the control plane has started, and not when a module is imported',
    );
    // As with any other failure of a connection, the caller can first add its listeners and write.
    Object.assign(this, { connecting: true });
    setImmediate(() => this.destroy(error));
    return this;
  };
}

module.exports = { addPlane, hide, removePlane };
