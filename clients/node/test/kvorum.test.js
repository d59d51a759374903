// Tests of the installed package. tests/clients.sh runs them. Python and Go have the same tests.

const assert = require('node:assert/strict');
const { execFileSync, spawn, spawnSync } = require('node:child_process');
const { once } = require('node:events');
const fs = require('node:fs');
const net = require('node:net');
const { tmpdir } = require('node:os');
const path = require('node:path');
const { test } = require('node:test');
const { setTimeout: sleep } = require('node:timers/promises');
const { inspect } = require('node:util');
const { KvorumError, attachCluster, findBinary, startCluster, startServer } = require('kvorum');

/** @typedef {import('node:test').TestContext} Context */

const PATIENCE_MS = 60_000;
const PASSWORD = 'pass: wörd';
const FAST_LOGIN = ['--bcrypt-cost=4'];

/** @param {Context} t @param {Promise<import('kvorum').Cluster>} starting */
async function closing(t, starting) {
  const cluster = await starting;
  t.after(() => cluster.close());
  return cluster;
}

/** @param {Context} t */
function directory(t) {
  const made = fs.mkdtempSync(path.join(tmpdir(), 'kvorum-test-'));
  t.after(() => fs.rmSync(made, { recursive: true }));
  return made;
}

/** @param {Context} t @param {Record<string, string>} variables */
function setVariables(t, variables) {
  const before = process.env;
  process.env = { ...before, ...variables };
  t.after(() => {
    process.env = before;
  });
}

/** @param {Promise<unknown>} call @param {string} text */
async function fails(call, text) {
  const error = await call.catch((error) => error);
  assert.ok(error instanceof KvorumError && error.message.includes(text), `no "${text}" in ${inspect(error)}`);
  assert.ok(!inspect(error).includes(PASSWORD));
  return error;
}

/** @param {() => boolean} condition */
async function waitUntil(condition) {
  for (const deadline = Date.now() + PATIENCE_MS; !condition(); await sleep(20)) {
    assert.ok(Date.now() < deadline, 'the condition is not met in time');
  }
}

/**
 * A process that its new parent has not reaped has ended too.
 * @param {number} pid
 */
function hasEnded(pid) {
  return /^\s*(Z|$)/.test(spawnSync('ps', ['-o', 'stat=', '-p', String(pid)]).stdout.toString());
}

test('each action of the binary has a method', async (t) => {
  const c = await closing(t, startCluster());
  c.allowFaultsWithoutEffect();
  const lease = (await c.etcdctl('lease', 'grant', '600')).split(' ')[1];
  await c.etcdctl('put', `--lease=${lease}`, '/A b=%/', 'leased');
  assert.ok(!c.endpoints.includes((await c.addClient('db'))[0]));
  await c.expireLease('/A b=%/');
  await c.compact();
  await c.holdRenewals('all');
  await c.expireTokens();
  await c.saveSnapshot();
  await c.restoreSnapshot();
  await c.quiet();
  await c.advanceClock('1s');
  await c.moveLeader('m1');
  await c.addMember();
  await c.removeMember('m4');
  await c.isolateClient('db');
  await c.delayClient('db', '2ms');
  await c.dropConnections('db');
  await c.loseResponse({ prefix: '/A b&/', client: 'db', method: 'txn', count: 2, probability: 0.5 });
  await c.failRequest('no-leader', { count: 3 });
  await c.delayRequest('3ms', { method: 'put' });
  await c.lateWrite({ count: 2 });
  await c.holdResponse({ count: 3 });
  await c.failRead({ count: 4 });
  await c.advanceRevision();
  await c.holdWatch({ prefix: 'a' });
  await c.delayWatch('4ms', { prefix: 'b' });
  await c.cancelWatch({ prefix: 'c' });
  await c.compactWatch({ prefix: 'd' });
  await c.delayDisk('m2', '5ms');
  await c.delayNetwork('m2', '6ms');
  await c.fillDisk('m2');
  await c.freeDisk('m2');
  await c.pause('m3');
  await c.resume('m3');
  await c.cut('m2', 'm3');
  await c.isolate('m3');
  await c.partition('m1,m2', 'm3');
  await c.heal();
  await c.noLeader('7ms');
  await c.stop('m3');
  await c.restart('m3');
  await c.kill('m3');
  await c.failDisk('m2');
  /** @type {{ actions: { action: string }[] }} */
  const report = JSON.parse(await c.report());
  const applied = report.actions.map(({ action }) => action);
  assert.deepEqual(applied, fs.readFileSync('../actions.txt', 'utf8').trim().split('\n'));

  const usage = execFileSync(findBinary(), ['test-cluster', 'actions', '--help']).toString();
  const names = usage.split('\nActions')[1].match(/(?<=^ {2})[a-z-]+/gm);
  const others = ['members', 'leader', 'report', 'start', 'restart-command'];
  const known = [...applied.map((action) => action.split(' ')[0]), ...others];
  assert.deepEqual(new Set(names), new Set(known));
});

test('keys go to the leader that has a majority', async (t) => {
  const cluster = await closing(t, startCluster());
  await cluster.moveLeader('m1');
  await cluster.isolate('m1');
  for (const value of ['', '-n ü\0\n', 'x'.repeat(200_000)]) {
    await cluster.put('--key', value);
    assert.equal(await cluster.get('--key'), value);
  }
  assert.equal(await cluster.get('missing'), undefined);
  assert.notEqual((await cluster.leader()).name, 'm1');
  const faults = (await cluster.members()).map((member) => member.faults);
  assert.deepEqual(faults, [['isolated'], [], []]);
});

test('a reset works with TLS, a password and foreign variables', async (t) => {
  // This proxy never answers.
  const proxy = net.createServer().listen(0, '127.0.0.1');
  t.after(() => proxy.close());
  await once(proxy, 'listening');
  const url = `http://127.0.0.1:${/** @type {net.AddressInfo} */ (proxy.address()).port}`;
  setVariables(t, { HTTP_PROXY: url, HTTPS_PROXY: url, NO_PROXY: '', no_proxy: '', ETCDCTL_PASSWORD: 'another' });
  const starting = startServer({ tls: true, rootPassword: PASSWORD, memberFlags: FAST_LOGIN, errors: 'etcd' });
  const [server, file] = [await closing(t, starting), path.join(directory(t), 'state')];
  assert.match(server.endpoints.join(), /^https:[^,]*$/);
  await server.put('a', 'saved');
  await server.saveState(file, '--exclude=kept');
  for (const key of ['a', 'b', 'kept']) await server.put(key, 'new');
  assert.match(await server.diffState(file), /\+ b\n/);
  await server.resetState(file);
  assert.equal(await server.diffState(file), '');
  const values = await Promise.all(['a', 'b', 'kept'].map((key) => server.get(key)));
  assert.deepEqual(values, ['saved', undefined, 'new']);
  await fails(server.etcdctl('get', 'a', `--user=nobody:${PASSWORD}`), 'authentication failed');
  assert.ok(!inspect(server).includes(PASSWORD));
});

test('errors have the text of the server', async (t) => {
  const server = await closing(t, startServer());
  await fails(server.do('kil', 'm1'), 'did you mean kill?');
  await fails(server.kill('m7'), 'POST /kill/m7: there is no member m7');
  await fails(server.diffState(path.join(directory(t), 'missing')), 'No such file');
  await server.failRequest('too-many-requests');
  await fails(server.put('a', 'b'), 'etcdserver: too many requests');
  await server.close();
  assert.ok(hasEnded(server.pid));
  await fails(server.members(), 'the cluster has probably stopped');
});

test('a fault without effect fails one check, unless the test expects that', async (t) => {
  const server = await closing(t, startServer());
  await server.loseResponse({ prefix: 'a/' });
  await fails(server.checkFaults(), 'the fault `lose-response prefix=a/` had no effect');
  await server.loseResponse({ prefix: 'b/' });
  server.allowFaultsWithoutEffect();
  await server.checkFaults();
  await server.loseResponse({ prefix: 'c/' });
  await fails(server.put('c/1', ''), 'timed out');
  await server.checkFaults();
  await server.holdWatch();
  await fails(server.close(), '`hold-watch` had no effect');
  assert.ok(hasEnded(server.pid));

  const unclosed = spawnSync(process.execPath, ['-e', 'require("kvorum").startServer().then((s) => s.holdWatch())']);
  assert.ok(unclosed.status === 1 && unclosed.stderr.includes('had no effect'), String(unclosed.stderr));
});

test('a failed start says why', async (t) => {
  const empty = directory(t);
  await fails(startCluster({ memberFlags: ['--no-such-flag'], rootPassword: PASSWORD }), 'no-such-flag');
  await fails(startServer({ program: `${empty}/etcd` }), `${empty}/etcd`);
  setVariables(t, { KVORUM: `${empty}/kvorum` });
  await fails(startServer({ rootPassword: PASSWORD }), 'set $KVORUM');
});

test('a schedule returns its report or fails', async (t) => {
  const server = await closing(t, startServer());
  assert.match(await server.schedule('at 0s: heal', { format: 'svg' }), /^<svg/);
  const schedule = server.schedule('at 0s: pause m1; after 300ms: resume m1', { maxUnavailable: '100ms' });
  const error = await fails(schedule, 'writes were unavailable');
  assert.equal(JSON.parse(error.report ?? '').has_passed, false);
  assert.match(await server.report('html'), /<html/);
});

test('calls time out', async (t) => {
  const server = await closing(t, startServer());
  server.timeout = 1000;
  await fails(server.etcdctl('watch', 'a'), 'kvorum etcdctl watch has not exited after 1000 ms');
  await fails(server.schedule('end at 1m', { timeout: 100 }), 'POST /schedule?format=json has no answer after 100 ms');
  server.timeout = 100;
  process.kill(server.pid, 'SIGSTOP');
  await fails(server.heal(), 'POST /heal has no answer after 100 ms');
  await fails(server.close(), 'POST /faults-without-effect has no answer');
  assert.ok(hasEnded(server.pid));
});

test('a start times out, and a long log does not block', async (t) => {
  const [binary, script] = [findBinary(), path.join(directory(t), 'kvorum')];
  setVariables(t, { KVORUM: script });
  fs.writeFileSync(script, '#!/bin/sh\nexec sleep 600\n', { mode: 0o755 });
  await fails(startServer({ timeout: 100 }), 'not ready after 100 ms');
  fs.writeFileSync(script, `#!/bin/sh\nprintf '%1000000s' '' >&2\nexec '${binary}' "$@"\n`);
  const server = await closing(t, startServer({ logLevel: 'info' }));
  await waitUntil(() => /info/i.test(server.log()));
  assert.equal(Buffer.byteLength(server.log()), 1 << 16);
  const write = t.mock.method(process.stderr, 'write', () => true);
  await server.close();
  assert.match(String(write.mock.calls[0].arguments[0]), /info/i);
});

test('a program attaches to the cluster of run', async () => {
  await fails(attachCluster(), 'kvorum run');
  const program = `require('kvorum').attachCluster().then(async (c) => {
    await c.put('a', 'b');
    await c.start();
    assert.equal(await c.get('a'), 'b');
  })`;
  const run = ['run', '--members=1', '--tls', '--start=request', '--schedule=at 0s: heal', '--'];
  execFileSync(findBinary(), [...run, process.execPath, '-e', program], { timeout: PATIENCE_MS });
});

test('the option attach takes the endpoints of run', async (t) => {
  const server = await closing(t, startServer({ attach: true, rootPassword: 'secret' }));
  setVariables(t, {
    KVORUM_TEST_CLUSTER: server.control,
    KVORUM_TEST_ENDPOINTS: 'http://a,http://b',
    ETCDCTL_USER: 'root:secret',
  });
  const attached = await startCluster({ attach: true, errors: 'etcd' });
  assert.deepEqual([attached.pid, attached.endpoints], [server.pid, ['http://a', 'http://b']]);
  await attached.put('key', 'value');
});

test('run with Node.js, as by Yarn, the command passes on its exit code and signals', async () => {
  const command = 'node_modules/.bin/kvorum';
  assert.equal(spawnSync(process.execPath, [command, 'test-cluster', '--members=0']).status, 2);
  const child = spawn(process.execPath, [command, 'test-cluster'], { stdio: ['ignore', 'pipe', 'inherit'] });
  const { pid } = JSON.parse((await once(child.stdout, 'data'))[0]);
  child.kill();
  assert.deepEqual(await once(child, 'exit'), [0, null]);
  assert.ok(hasEnded(pid));
});

for (const [how, program] of Object.entries({
  'the package': `require('kvorum').startServer({ tls: true }).then((c) => console.log(JSON.stringify(c)))`,
  'the command': `child_process.spawn('node_modules/.bin/kvorum', ['test-cluster', '--tls'], { stdio: 'inherit' })`,
})) {
  test(`a killed test that uses ${how} leaves no process and no file`, { timeout: 2 * PATIENCE_MS }, async (t) => {
    const TMPDIR = directory(t);
    const child = spawn(process.execPath, ['-e', `${program}; process.stdin.resume()`], {
      env: { ...process.env, TMPDIR },
      stdio: ['pipe', 'pipe', 'inherit'],
    });
    t.after(() => child.kill());
    const { pid, cacert } = JSON.parse((await once(child.stdout, 'data'))[0]);
    assert.ok(fs.existsSync(cacert) && !hasEnded(pid));
    child.kill('SIGKILL');
    await waitUntil(() => hasEnded(pid) && !fs.existsSync(path.dirname(cacert)) && !fs.readdirSync(TMPDIR).length);
  });
}

test('a cluster that is not closed does not keep Node.js running', async () => {
  const program = `require('kvorum').startServer().then((c) => console.log(String(c.pid)))`;
  const pid = Number(execFileSync(process.execPath, ['-e', program], { timeout: PATIENCE_MS }));
  await waitUntil(() => hasEnded(pid));
});

test('without the package of the platform, the command names it', (t) => {
  const modules = path.join(directory(t), 'node_modules');
  const bin = path.join(modules, '.bin');
  const filter = (/** @type {string} */ file) => path.basename(file) !== 'built';
  fs.cpSync(path.dirname(require.resolve('kvorum')), path.join(modules, 'kvorum'), { recursive: true, filter });
  fs.mkdirSync(bin);
  fs.symlinkSync('../kvorum/bin/kvorum', path.join(bin, 'kvorum'));
  fs.symlinkSync(process.execPath, path.join(bin, 'node'));
  const { status, stderr } = spawnSync('kvorum', { env: { PATH: bin }, timeout: PATIENCE_MS, encoding: 'utf8' });
  assert.equal(status, 1);
  assert.match(stderr, /^there is no kvorum binary: install the package @kvorum\//);
});
