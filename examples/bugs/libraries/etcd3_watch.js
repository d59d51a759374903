// Bug of etcd3 1.1.2: a watcher that has reconnected takes the current revision for its position. If it is
// interrupted again before it has caught up, it skips the events in between.
// Invariant: a watcher sees each version of a key, unless it is told that it has failed.

const { setTimeout: sleep } = require('node:timers/promises');
const { PAUSE, check, etcd, ignore, run } = require('./driver.js');

const KEY = 'setting';

// etcd counts the versions, so it does not matter which writes are applied, when, or how often.
let seen = 0;
let last;

async function read() {
  const { header, kvs } = await etcd.get(KEY).exec();
  return { revision: Number(header.revision), version: Number(kvs[0]?.version ?? 0) };
}

/** Reads the key, and watches it from there. Returns when the watcher fails, as it does after a compaction. */
async function follow() {
  const { revision, version } = await read();
  seen = version;
  const builder = etcd.watch().key(KEY);
  const watcher = builder.startRevision(revision + 1).watcher();
  watcher.on('put', (put) => {
    check(Number(put.version) <= seen + 1, `the watcher has got version ${put.version} after version ${seen}`);
    seen = Math.max(seen, Number(put.version));
  });
  await new Promise((resolve) => watcher.on('error', resolve));
}

(async () => {
  for (; ; await sleep(PAUSE)) await follow().catch(ignore);
})();

run(async (isOver) => {
  await etcd.put(KEY).value(Date.now());
  if (!isOver) return true;
  last ??= (await read()).version;
  return seen >= last;
}, 'the watcher has neither failed nor caught up');
