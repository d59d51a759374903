// Tests of `startKubernetes`. `just test-envtest` runs them.

const assert = require('node:assert/strict');
const { execFileSync } = require('node:child_process');
const { once } = require('node:events');
const fs = require('node:fs');
const https = require('node:https');
const net = require('node:net');
const { test } = require('node:test');
const { startKubernetes } = require('../index.js');

test('a test reaches only its control plane, and gets nothing of the last one', async (t) => {
  const real = net.createServer(() => assert.fail('the real cluster has got a connection')).listen(0, '127.0.0.1');
  await once(real, 'listening');
  t.after(() => real.close());
  const url = `https://127.0.0.1:${Object(real.address()).port}`;
  fs.writeFileSync('real', `clusters:\n- cluster:\n    server: ${url}\n`);
  Object.assign(process.env, { KUBECONFIG: 'real', KUBE_CONFIG: 'real', KUBERNETES_SERVICE_HOST: 'pod.invalid' });

  const plane = await startKubernetes({ members: 3 });
  t.after(() => plane.close());
  assert.equal(process.env.KUBECONFIG, plane.kubeconfig);
  assert.equal(process.env.KUBE_CONFIG, plane.kubeconfig);
  assert.equal(process.env.KUBERNETES_SERVICE_HOST, undefined);
  const [error] = await once(https.get(url), 'error');
  assert.match(error.message, /your real Kubernetes cluster/);
  await assert.rejects(fetch(url), (failure) => /your real Kubernetes cluster/.test(Object(failure).cause));

  const createNamespace = () => execFileSync('kubectl', ['create', 'namespace', 'shop'], { env: plane.env });
  createNamespace();
  await plane.store.loseResponse({ prefix: '/registry/misspelt/' });
  await assert.rejects(plane.reset(), /had no effect/);
  createNamespace();

  await plane.store.removeMember('m3');
  await plane.reset();
  assert.equal((await plane.store.members()).filter(({ state }) => state === 'running').length, 3);
  assert.equal(process.env.KUBECONFIG, plane.kubeconfig);
  createNamespace();

  await plane.save();
  await plane.store.advanceClock('2h');
  await assert.rejects(plane.reset(), /a reset cannot undo `advance-clock/);
  await plane.close();
  assert.match(fs.readFileSync(String(process.env.KUBECONFIG), 'utf8'), /kvorum-hides-your-cluster\.invalid/);
});
