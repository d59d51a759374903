// Finds and runs the binary. No error has a whole command line, because that can contain a password.

const { execFile, spawn } = require('node:child_process');
const { randomUUID } = require('node:crypto');
const fs = require('node:fs');
const { tmpdir } = require('node:os');
const path = require('node:path');

// Only so much of the end of a log is read.
const LOG_BYTES_MAX = 1 << 16;
// The longest line that a cluster can write when it is ready.
const READY_BYTES_MAX = 1 << 20;
// A command fails if it prints more.
const OUTPUT_BYTES_MAX = 1 << 28;

class KvorumError extends Error {
  name = 'KvorumError';
  /** @type {string | undefined} */
  report;
}

function findBinary() {
  return process.env.KVORUM || installedBinary();
}

// Returns the binary that an install from git has built, or that of this platform's package, or that in $PATH.
function installedBinary() {
  const built = path.join(__dirname, 'built/bin/kvorum');
  if (fs.existsSync(built)) return built;
  const name = `@kvorum/${process.platform}-${process.arch}`;
  try {
    return require.resolve(`${name}/bin/kvorum`);
  } catch {
    const files = (process.env.PATH ?? '').split(path.delimiter).map((entry) => path.resolve(entry, 'kvorum'));
    const found = files.find(isBinary);
    if (found) return found;
    throw new KvorumError(
      `there is no kvorum binary: install the package ${name}, put kvorum in $PATH, or set $KVORUM to its path`,
    );
  }
}

/**
 * npm puts the script bin/kvorum in $PATH. It would call itself without end.
 * @param {string} file
 */
function isBinary(file) {
  try {
    fs.accessSync(file, fs.constants.X_OK);
    return fs.statSync(file).isFile() && !isScript(file) && !isScript(fs.realpathSync(file));
  } catch {
    return false;
  }
}

/** @param {string} file */
function isScript(file) {
  return file.split(path.sep).includes('node_modules') || file === path.join(__dirname, 'bin/kvorum');
}

/** @param {string} binary @param {string} code */
function cannotRun(binary, code) {
  return new KvorumError(`cannot run ${binary}: ${code}; set $KVORUM to the path of a kvorum binary`);
}

/**
 * Runs a command with only these ETCDCTL_* variables, and returns its standard output.
 * @param {string} binary
 * @param {string[]} args
 * @param {Record<string, string | undefined>} variables
 * @param {string} stdin
 * @param {number} timeout
 * @returns {Promise<string>}
 */
function run(binary, args, variables, stdin, timeout) {
  // A flag can have a password.
  const name = ['kvorum', ...args.slice(0, 2).filter((word) => !word.startsWith('-'))].join(' ');
  const inherited = Object.entries(process.env).filter(([key]) => !key.startsWith('ETCDCTL_'));
  const env = { ...Object.fromEntries(inherited), ...variables };
  return new Promise((resolve, reject) => {
    const fail = (/** @type {string} */ text) => reject(new KvorumError(`${name} ${text}`));
    const options = { env, timeout, killSignal: /** @type {const} */ ('SIGKILL'), maxBuffer: OUTPUT_BYTES_MAX };
    const child = execFile(binary, args, options, (error, stdout, stderr) => {
      if (!error || (name === 'kvorum state diff' && error.code === 1 && stdout)) resolve(stdout);
      else if (error.syscall) reject(cannotRun(binary, String(error.code)));
      else if (error instanceof RangeError) fail(`prints more than ${OUTPUT_BYTES_MAX} bytes; select fewer keys`);
      else if (error.killed) fail(`has not exited after ${timeout} ms; raise the timeout`);
      else fail(`has failed with exit code ${error.code ?? error.signal}: ${stderr.trim()}`);
    });
    // A command that fails may not read its input.
    child.stdin?.on('error', () => {}).end(stdin);
  });
}

// A cluster or a control plane. It ends and removes its files when this process ends.
class Process {
  #binary;
  #child;
  #log;
  #ended;

  /** @param {string} binary @param {string[]} args @param {string} [cwd] */
  constructor(binary, args, cwd) {
    // Unlike a pipe, a file needs no reader. It has no name, so it cannot stay behind.
    const file = path.join(tmpdir(), `kvorum-${randomUUID()}.log`);
    this.#log = fs.openSync(file, 'ax+', 0o600);
    fs.unlinkSync(file);
    this.#binary = binary;
    this.#child = spawn(binary, args, { cwd, stdio: ['ignore', 'pipe', this.#log] });
    /** @type {Promise<NodeJS.ErrnoException | void>} */
    this.#ended = new Promise((resolve) => this.#child.on('error', resolve).on('exit', () => resolve()));
  }

  /**
   * Returns the JSON that the cluster writes when it is ready. After a failure, the process has ended.
   * @param {number} timeout
   */
  async ready(timeout) {
    const output = /** @type {import('node:stream').Readable} */ (this.#child.stdout);
    const late = new Error();
    const timer = setTimeout(() => output.destroy(late), timeout);
    try {
      let line = '';
      for await (const text of output.setEncoding('utf8')) {
        line += text;
        if (line.includes('\n') || line.length > READY_BYTES_MAX) break;
      }
      const ready = JSON.parse(line);
      // A cluster that nobody closes must not keep Node.js running.
      this.#child.unref();
      return ready;
    } catch (error) {
      const log = (await this.end(error === late ? 0 : timeout)).trim();
      const failure = await this.#ended;
      if (failure) throw cannotRun(this.#binary, String(failure.code));
      if (error === late) {
        throw new KvorumError(`the cluster is not ready after ${timeout} ms; raise the timeout\n${log}`.trim());
      }
      const reason = log || `${this.#binary} gives no reason; check that it is kvorum`;
      throw new KvorumError(`the cluster has not started: ${reason}`);
    } finally {
      clearTimeout(timer);
    }
  }

  // Returns the end of the standard error.
  log() {
    const buffer = Buffer.alloc(LOG_BYTES_MAX);
    const start = Math.max(0, fs.fstatSync(this.#log).size - LOG_BYTES_MAX);
    return buffer.toString('utf8', 0, fs.readSync(this.#log, buffer, 0, LOG_BYTES_MAX, start));
  }

  /**
   * Sends a SIGTERM, and after the timeout a SIGKILL. Returns the log.
   * @param {number} timeout
   */
  async end(timeout) {
    // A process that has not started has no ID, and must get no signal.
    if (this.#child.pid) {
      this.#child.ref();
      this.#child.kill();
      const timer = setTimeout(() => this.#child.kill('SIGKILL'), timeout);
      await this.#ended;
      clearTimeout(timer);
    }
    const log = this.log();
    fs.closeSync(this.#log);
    return log;
  }
}

module.exports = { KvorumError, Process, findBinary, installedBinary, run };
