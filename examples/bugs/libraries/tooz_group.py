"""Bug of tooz 2.11.1: after its lease has expired, a member goes on renewing it, and cannot join a group again.

Invariant: a member that joins its group whenever it is missing is in the group in the end.
"""

import contextlib
import functools
import logging

from driver import ADDRESSES, run
from etcd3gw.exceptions import Etcd3Exception
from tooz import ToozError, coordination

GROUP, MEMBER = b"workers", b"worker-1"
# tooz passes on some errors of etcd3gw, and of the package requests, which are OSErrors.
ERRORS = (ToozError, Etcd3Exception, OSError)


@functools.cache
def connect() -> coordination.CoordinationDriver:
    # tooz takes one endpoint. The timeout is also the TTL of the lease.
    coordinator = coordination.get_coordinator(f"etcd3+http://{ADDRESSES[0]}?timeout=4", MEMBER)
    coordinator.start(start_heart=True)
    return coordinator


def step(_is_over: bool) -> bool:
    coordinator = connect()
    try:
        if MEMBER in coordinator.get_members(GROUP).get():
            return True
    except coordination.GroupNotCreated:
        coordinator.create_group(GROUP).get()
    with contextlib.suppress(*ERRORS):  # The next step sees whether it has worked.
        coordinator.join_group(GROUP).get()
    return False


logging.disable()
run(step, ERRORS, "the member runs and tries to join, but is not in its group")
