"""Bug: a call has no timeout, so it blocks its loop as long as the member or the network is silent.

Invariant: the loop of each agent keeps turning, with its old settings if it gets no new ones.
"""

import time
from functools import partial

from common import ENDPOINTS, ERRORS, FIXED, PAUSE, check, connect, run

# The watchdog counts its own steps and not time, so that a slow machine does not alarm it.
STEPS_MAX = 20

# Each member has an agent next to it. These are the watchdog's steps since the agent's last turn.
stalled: dict[str, int] = {}


def agent(endpoint: str) -> None:
    timeout = None  # BUG: this is the client's default.
    if FIXED:
        timeout = 0.5  # FIX: give up long before the watchdog does.
    etcd = connect([endpoint], timeout)
    while True:
        stalled[endpoint] = 0
        try:
            etcd.get("settings")
        except ERRORS:
            pass  # The old settings stay in use.
        time.sleep(1.5 * PAUSE)


def watchdog() -> None:
    while True:
        time.sleep(PAUSE)
        for endpoint in list(stalled):
            stalled[endpoint] += 1
            check(stalled[endpoint] <= STEPS_MAX, f"a call has blocked its loop for {STEPS_MAX * PAUSE:g} s")


run(watchdog, *(partial(agent, endpoint) for endpoint in ENDPOINTS))
