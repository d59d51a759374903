"""Bug: "etcdserver: leader changed" is taken for a permanent error. It only asks to read again.

Invariant: an agent does not give up on a cluster that recovers.
"""

import time
from functools import partial

import grpc
from common import ENDPOINTS, ERRORS, FIXED, PAUSE, STEPS, check, connect, run

TEMPORARY = ["request timed out", "no leader", "server stopped"]  # BUG: one is missing.
if FIXED:
    TEMPORARY.append("leader changed")  # FIX


def refusal(error: BaseException) -> str | None:
    """Returns etcd's message if it is a permanent error. Errors of the connection are temporary."""
    call = error if isinstance(error, grpc.RpcError) else error.__context__
    message = call.details() if isinstance(call, grpc.Call) else ""
    is_permanent = message.startswith("etcdserver:") and not any(text in message for text in TEMPORARY)
    return message if is_permanent else None


def agent(number: int, endpoint: str) -> None:
    """Each member has an agent next to it, which polls its settings, and says once that it has them."""
    etcd, is_ready = connect([endpoint], timeout=5), False
    for _ in STEPS:
        refused = None
        try:
            etcd.get("settings")
            if not is_ready:
                etcd.put(f"agents/{number}", "ready")
                is_ready = True
        except ERRORS as error:
            refused = refusal(error)
        check(refused is None, f'an agent has given up after "{refused}"')
        if refused:
            return
        time.sleep(1.5 * PAUSE)


run(*(partial(agent, *one) for one in enumerate(ENDPOINTS, 1)))
