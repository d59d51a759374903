// Learns of the failed tests of node:test, without a change to them.

let hasHooks = false;

// A hook would start the test runner in any other program. Jest, Mocha and Vitest can load the module for its mocks.
function runsNodeTest() {
  const isLoaded = /** @type {{moduleLoadList?: string[]}} */ (process).moduleLoadList?.includes('NativeModule test');
  return isLoaded && !('describe' in globalThis) && !process.env.VITEST;
}

/**
 * Calls `report` after each test that fails, with its name and the time of its beginning. Only the first call that finds
 * node:test has an effect.
 * @param {(name: string, began: number) => Promise<void>} report
 */
function onFailure(report) {
  if (hasHooks || !runsNodeTest()) return;
  hasHooks = true;
  const { afterEach, beforeEach } = require('node:test');
  /** @type {WeakMap<object, number>} */
  const beginnings = new WeakMap();
  let lastFailure = 0;
  beforeEach((test) => {
    beginnings.set(test, Date.now());
  });
  afterEach(async (test) => {
    const began = beginnings.get(test);
    // A test fails with its subtests, which have had their own reports. `error` exists since Node.js 20.12.
    if (began === undefined || !Object(test).error || began < lastFailure) return;
    lastFailure = Date.now();
    await report(test.name, began);
  });
}

module.exports = { onFailure };
