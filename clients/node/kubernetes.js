// A control plane of `kvorum kubernetes`. index.d.ts describes each method.

const nodeTest = require('./node-test.js');
const { KvorumError } = require('./process.js');
const realCluster = require('./real-cluster.js');

/**
 * One process of `kvorum kubernetes`.
 * @typedef {object} Started
 * @property {Record<string, string>} variables
 * @property {Pick<import('./index.js').Cluster, 'checkFaults' | 'close'>} store
 * @property {(path: string) => Promise<string>} post
 */

/** @type {Set<Kubernetes>} The control planes that are not closed. */
const open = new Set();

/** @param {string} name @param {number} began */
async function printFailure(name, began) {
  for (const plane of open) process.stderr.write(await plane.describeFailure(name, began));
}

// Hooks that are added now apply to all tests of the file. Only `node --test` sets this variable.
if (process.env.NODE_TEST_CONTEXT) nodeTest.onFailure(printFailure);

class Kubernetes {
  #startProcess;
  #current;
  #hasOwnSave = false;
  #began = Date.now();

  /** @param {() => Promise<Started>} startProcess @param {Started} current */
  constructor(startProcess, current) {
    this.#startProcess = startProcess;
    this.#current = current;
    open.add(this);
  }

  /** @param {() => Promise<Started>} startProcess */
  static async start(startProcess) {
    realCluster.hide();
    // The file may run by itself, or have loaded node:test after this package.
    nodeTest.onFailure(printFailure);
    return new Kubernetes(startProcess, await saved(await startProcess()));
  }

  get kubeconfig() {
    return this.#current.variables.KUBECONFIG;
  }

  get adminKubeconfig() {
    return this.#current.variables.KVORUM_ADMIN_KUBECONFIG ?? this.kubeconfig;
  }

  get store() {
    return this.#current.store;
  }

  get env() {
    const all = Object.entries({ ...process.env, ...this.#current.variables });
    return Object.fromEntries(all.filter(([, value]) => value !== null));
  }

  async save() {
    await this.#current.post('/kubernetes/save');
    this.#hasOwnSave = true;
  }

  async reset() {
    try {
      await this.store.checkFaults();
    } finally {
      await this.#undoActions();
      this.#began = Date.now();
    }
  }

  async describeFailure(name = 'the test', began = this.#began) {
    // In microseconds. The reset can have ended in the same millisecond.
    const query = new URLSearchParams({ name, began: String(Math.floor(began + 1) * 1000) });
    try {
      return String(JSON.parse(await this.#current.post(`/kubernetes/failure?${query}`)).text);
    } catch (error) {
      // It must not replace the error of the test.
      return `kvorum: cannot show the writes during ${name}: ${error}\n`;
    }
  }

  async #undoActions() {
    const action = JSON.parse(await this.#current.post('/kubernetes/reset')).permanent_action;
    if (!action) return;
    if (this.#hasOwnSave) {
      throw new KvorumError(
        `a reset cannot undo \`${action}\`, and a new control plane would lack the objects of \`save\`; ` +
          'give the test with that action a control plane of its own',
      );
    }
    await this.close();
    this.#current = await saved(await this.#startProcess());
    open.add(this);
  }

  close() {
    open.delete(this);
    realCluster.removePlane(this.kubeconfig);
    return this.store.close();
  }
}

/** @param {Started} started */
async function saved(started) {
  try {
    await started.post('/kubernetes/save');
  } catch (error) {
    await Promise.allSettled([started.store.close()]);
    throw error;
  }
  realCluster.addPlane(started.variables.KUBECONFIG);
  return started;
}

module.exports = { Kubernetes };
