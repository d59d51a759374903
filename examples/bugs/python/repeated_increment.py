"""Bug: an increment is repeated after an error, although the error does not say that it had no effect.

Invariant: the counter is the number of increments.
"""

import time

from common import ENDPOINTS, ERRORS, FIXED, PAUSE, STEPS, Client, check, connect, run


def increment(etcd: Client, request: str) -> int:
    """Adds 1 to the counter, and returns its value."""
    while True:
        try:
            value, metadata = etcd.get("counter")
            count, revision = (int(value), metadata.mod_revision) if metadata else (0, 0)
            writes = [etcd.transactions.put("counter", str(count + 1))]
            if FIXED:  # FIX: the write leaves a receipt, and each attempt looks for it.
                if etcd.get(f"receipts/{request}")[0] is not None:
                    return int(etcd.get("counter")[0])
                writes.append(etcd.transactions.put(f"receipts/{request}", "done"))
            is_unchanged = etcd.transactions.mod("counter") == revision
            if etcd.transaction(compare=[is_unchanged], success=writes, failure=[])[0]:
                return count + 1
        except ERRORS:
            time.sleep(PAUSE)  # BUG: the next attempt adds 1 again, even if this one was applied.


def count_up() -> None:
    etcd = connect(ENDPOINTS, timeout=5)
    for number in STEPS:
        counter = increment(etcd, request=str(number))
        check(counter == number, f"the counter is {counter} after {number} increments")
        time.sleep(1.5 * PAUSE)


run(count_up)
