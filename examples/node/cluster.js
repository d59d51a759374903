const { spawn } = require('node:child_process');
const { on, once } = require('node:events');
const { createInterface } = require('node:readline');
const { Etcd3 } = require('etcd3');

// Starts a program that ends with the test.
function start(t, program, args, stdout) {
  const child = spawn(program, args, { stdio: ['ignore', stdout, 'inherit'] });
  t.after(async () => {
    if (child.kill()) await once(child, 'exit');
  });
  return child;
}

// Starts a cluster of three members with the kvorum in $KVORUM, or else in $PATH.
async function startCluster(t) {
  const child = start(t, process.env.KVORUM || 'kvorum', ['test-cluster'], 'pipe');
  const [line] = await once(createInterface(child.stdout), 'line');
  const { control, endpoints } = JSON.parse(line);
  return {
    endpoints,

    // Causes a fault, and returns when it has taken effect.
    async do(action) {
      const response = await fetch(`${control}/${action}`, { method: 'POST' });
      if (!response.ok) throw new Error(await response.text());
    },

    // Yields all values that the key gets, also when a member fails.
    async *watch(key) {
      const client = new Etcd3({ hosts: endpoints });
      const watcher = await client.watch().key(key).startRevision('1').create();
      t.after(() => watcher.cancel().then(() => client.close()));
      for await (const [{ value }] of on(watcher, 'put')) yield value.toString();
    },
  };
}

module.exports = { start, startCluster };
