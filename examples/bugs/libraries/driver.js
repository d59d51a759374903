// What the drivers for Node.js share: their arguments, their client, their loop and their exit codes.

const { writeSync } = require('node:fs');
const { setTimeout: sleep } = require('node:timers/promises');
const { parseArgs } = require('node:util');

// The milliseconds between two steps.
const PAUSE = 300;
// The milliseconds that the invariant may take to hold after the work.
const PATIENCE = 45_000;
// So many answers in a row must contradict the invariant. Otherwise etcd may just have come back.
const MISSES_MIN = 100;

function exit(code, message) {
  writeSync(code ? 2 : 1, `${message}\n`);
  process.exit(code);
}

process.on('uncaughtException', (error) => exit(2, error.stack));

const { Etcd3 } = require('etcd3');

const { values } = parseArgs({
  options: { seconds: { type: 'string', default: '35' }, 'no-check': { type: 'boolean' } },
});
const seconds = Number(values.seconds);
if (!process.env.ETCDCTL_ENDPOINTS || !(seconds >= 0)) {
  exit(2, `usage: ETCDCTL_ENDPOINTS=URL,... node ${process.argv[1]} [--no-check] [--seconds N]`);
}

const etcd = new Etcd3({
  hosts: process.env.ETCDCTL_ENDPOINTS.split(','),
  defaultCallOptions: (call) => (call.isStream ? {} : { deadline: Date.now() + 5000 }),
});

let checks = 0;

/** Exits with the message unless the invariant holds. */
function check(holds, message) {
  if (!holds && !values['no-check']) exit(1, `violated: ${message}`);
  checks++;
}

/** Ignores the error of a call. The errors of etcd3 have no common class. */
function ignore(error) {
  if (error instanceof TypeError || error instanceof ReferenceError) throw error;
}

/**
 * Repeats `step` for --seconds, and then until it returns true. `step` learns whether that time is over.
 * If it keeps returning false, the invariant is violated, and `violation` says how.
 */
async function run(step, violation) {
  const end = performance.now() + seconds * 1000;
  let misses = 0;
  const giveUp = () => {
    check(misses < MISSES_MIN, violation);
    exit(2, 'etcd has not answered for long enough to check the invariant');
  };
  setTimeout(giveUp, seconds * 1000 + PATIENCE);
  for (; ; await sleep(PAUSE)) {
    const isOver = performance.now() >= end;
    const holds = await step(isOver).catch(ignore);
    if (holds && isOver) exit(0, `ok: ${checks} checks`);
    misses = holds === false ? misses + 1 : 0;
  }
}

module.exports = { PAUSE, check, etcd, ignore, run };
