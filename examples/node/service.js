// A service that works on one machine at a time, also when etcd's leader fails.

const { setTimeout: sleep } = require('node:timers/promises');
const { Etcd3 } = require('etcd3');

// Waits until it is elected, and then works until it loses the election.
async function work(client) {
  const campaign = client.election('service', 10).campaign('');
  try {
    await campaign.wait();
    const key = await campaign.getCampaignKey();
    let elected = true;
    while (elected) {
      let step = client.put('service/worker').value(key);
      step = client.if(key, 'Create', '>', 0).then(step).commit(); // stop when the lock is lost
      const result = await step.catch(() => ({})); // After an error, the next step tries again.
      elected = result.succeeded !== false;
      await sleep(10);
    }
  } finally {
    await campaign.resign();
  }
}

async function main(hosts) {
  const client = new Etcd3({ hosts });
  for (;;) {
    await work(client).catch(() => sleep(100)); // After an error, it waits for the election again.
  }
}

main(process.argv.slice(2));
