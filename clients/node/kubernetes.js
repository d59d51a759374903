// A control plane of `kvorum kubernetes`, which `kvorum state` resets. index.d.ts describes each method.

const fs = require('node:fs');
const path = require('node:path');

class Kubernetes {
  #variables;
  #settle;
  #state;
  /** @type {[string, Buffer][]} */
  #files = [];

  /**
   * @param {{ variables: Record<string, string>, settle: { save: string, reset: string } }} ready
   * @param {Pick<import('./index.js').Cluster, 'close' | 'do' | 'resetState' | 'saveState'>} store
   */
  constructor({ variables, settle }, store) {
    this.kubeconfig = variables.KUBECONFIG;
    this.adminKubeconfig = variables.KVORUM_ADMIN_KUBECONFIG ?? this.kubeconfig;
    this.store = store;
    this.#variables = variables;
    this.#settle = settle;
    this.#state = path.join(path.dirname(this.kubeconfig), 'saved.state');
  }

  get env() {
    const all = Object.entries({ ...process.env, ...this.#variables });
    return Object.fromEntries(all.filter(([, value]) => value !== null));
  }

  async save() {
    await this.store.saveState(this.#state, `--settle=${this.#settle.save}`);
    const files = [this.kubeconfig, this.adminKubeconfig];
    const certificates = this.#variables.KVORUM_WEBHOOK_CERT_DIR;
    if (certificates) files.push(...fs.readdirSync(certificates).map((name) => path.join(certificates, name)));
    this.#files = files.map((file) => [file, fs.readFileSync(file)]);
  }

  async reset() {
    await this.store.do('quiet');
    await this.store.resetState(this.#state, `--settle=${this.#settle.reset}`);
    for (const [file, content] of this.#files) fs.writeFileSync(file, content);
    // kubectl would remember the CRDs that are gone.
    fs.rmSync(this.#variables.KUBECACHEDIR, { recursive: true, force: true });
  }

  close() {
    return this.store.close();
  }
}

module.exports = { Kubernetes };
