const assert = require('node:assert');
const { fork } = require('node:child_process');
const { on } = require('node:events');
const { test } = require('node:test');
const { Etcd3 } = require('etcd3');
const { startCluster } = require('kvorum');

// Yields all values that the key gets, also when a member fails.
async function* watch(t, endpoints, key) {
  const client = new Etcd3({ hosts: endpoints });
  const watcher = await client.watch().key(key).startRevision('1').create();
  t.after(() => watcher.cancel().then(() => client.close()));
  for await (const [{ value }] of on(watcher, 'put')) yield value.toString();
}

test('only one works', { timeout: 120_000 }, async (t) => {
  const cluster = await startCluster();
  t.after(() => cluster.close());
  for (let i = 0; i < 2; i++) {
    const service = fork('service.js', cluster.endpoints);
    t.after(() => service.kill());
  }
  const workers = watch(t, cluster.endpoints, 'service/worker');
  const next = async () => (await workers.next()).value;

  const first = await next();
  await cluster.kill('leader');
  for (let i = 0; i < 50; i++) {
    assert.equal(await next(), first, 'the worker lost its lock with the leader');
  }

  await cluster.advanceClock('1m'); // The lease of the lock expires.
  let second = first;
  while (second === first) second = await next();
  for (let i = 0; i < 50; i++) {
    assert.equal(await next(), second, 'two workers at the same time');
  }
});
