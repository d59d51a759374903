// Copies each key below `greetings/` to a file. With --fixed, it survives the loss of a member.

const { writeFileSync } = require('node:fs');
const { basename } = require('node:path');
const { setTimeout: sleep } = require('node:timers/promises');
const { InterceptingCall } = require('@grpc/grpc-js');
const { Etcd3 } = require('etcd3');

// A member that is cut off from the others ends such calls.
const requireLeader = (options, next) =>
  new InterceptingCall(next(options), {
    start(metadata, listener, send) {
      metadata.set('hasleader', 'true');
      send(metadata, listener);
    },
  });

const fixed = {
  // Pings notice a member that hangs.
  grpcOptions: {
    'grpc.keepalive_time_ms': 10000,
    'grpc.keepalive_timeout_ms': 3000,
    interceptors: [requireLeader],
  },
  defaultCallOptions: (call) => (call.isStream ? {} : { deadline: Date.now() + 3000 }),
};

function save({ key, value }) {
  writeFileSync(`${process.env.KVORUM_TEST_DIRECTORY}/${basename(key.toString())}`, value);
}

// Watches the keys and reads them, until the watch is interrupted.
async function follow(client) {
  const watcher = client.watch().prefix('greetings/').watcher();
  await new Promise((_, reject) => {
    watcher.on('put', save);
    watcher.on('connected', () => {
      const found = client.getAll().prefix('greetings/').exec();
      found.then(({ kvs }) => kvs.forEach(save), reject);
    });
    watcher.on('disconnected', reject).on('error', reject);
    watcher.on('end', () => reject(new Error('the watch has ended')));
  });
}

async function main(hosts) {
  for (let attempt = 0; ; attempt++) {
    const client = new Etcd3({
      hosts: hosts[attempt % hosts.length],
      ...(process.argv.includes('--fixed') ? fixed : {}),
    });
    await follow(client).catch((error) => console.log(error.message));
    client.close();
    await sleep(200);
  }
}

main(process.env.ETCDCTL_ENDPOINTS.split(','));
