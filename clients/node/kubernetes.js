// A control plane of `kvorum kubernetes`. index.d.ts describes each method.

const { KvorumError } = require('./process.js');
const realCluster = require('./real-cluster.js');

/**
 * One process of `kvorum kubernetes`.
 * @typedef {object} Started
 * @property {Record<string, string>} variables
 * @property {Pick<import('./index.js').Cluster, 'checkFaults' | 'close'>} store
 * @property {(path: string) => Promise<string>} post
 */

class Kubernetes {
  #startProcess;
  #current;
  #hasOwnSave = false;

  /** @param {() => Promise<Started>} startProcess @param {Started} current */
  constructor(startProcess, current) {
    this.#startProcess = startProcess;
    this.#current = current;
  }

  /** @param {() => Promise<Started>} startProcess */
  static async start(startProcess) {
    realCluster.hide();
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
  }

  close() {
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
