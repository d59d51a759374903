// Bug of etcd3 1.1.2: it repeats a commit whose response was lost, takes the result for a conflict, and runs
// the software transaction again.
// Invariant: a transaction is applied at most once.

const { check, etcd, run } = require('./driver.js');

let accounts = 0;

run(async () => {
  // Each account gets one deposit. After an error, nobody knows its balance, so it is not used again.
  const account = `accounts/${++accounts}`;
  await etcd.stm().transact(async (transaction) => {
    const balance = (await transaction.get(account).number()) ?? 0;
    await transaction.put(account).value(balance + 1);
  });
  const balance = await etcd.get(account).number();
  check(balance === 1, `${account} has ${balance} after one deposit of 1`);
  return true;
});
