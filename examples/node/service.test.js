const assert = require('node:assert');
const { test } = require('node:test');
const { start, startCluster } = require('./cluster');

test('only one works', { timeout: 120_000 }, async (t) => {
  const cluster = await startCluster(t);
  for (let i = 0; i < 2; i++) {
    start(t, process.execPath, ['service.js', ...cluster.endpoints], 'inherit');
  }
  const workers = cluster.watch('service/worker');
  const next = async () => (await workers.next()).value;

  const first = await next();
  await cluster.do('kill-leader');
  for (let i = 0; i < 50; i++) {
    assert.equal(await next(), first, 'the worker lost its lock with the leader');
  }

  await cluster.do('advance-clock/1m'); // The lease of the lock expires.
  let second = first;
  while (second === first) second = await next();
  for (let i = 0; i < 50; i++) {
    assert.equal(await next(), second, 'two workers at the same time');
  }
});
