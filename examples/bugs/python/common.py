"""What the programs share: their arguments, their clients and their end."""

import argparse
import os
import sys
import threading
import time
from collections.abc import Callable
from typing import NoReturn, TypeAlias

import grpc
import pyetcd

Client: TypeAlias = pyetcd.MultiEndpointEtcd3Client

# The client has exceptions of its own for only some of gRPC's codes.
ERRORS = (pyetcd.Etcd3Exception, grpc.RpcError)

# The seconds between two steps of a loop.
PAUSE = 0.1

_parser = argparse.ArgumentParser(description=sys.modules["__main__"].__doc__)
_parser.add_argument("--fixed", action="store_true", help="run without the bug")
_parser.add_argument("--no-check", action="store_true", help="do not check the invariant")
_parser.add_argument("--steps", type=int, default=sys.maxsize, help="end after so many steps")
_parser.add_argument("--seconds", type=int, default=35, help="how long to run")
_arguments = _parser.parse_args()
if not os.environ.get("ETCDCTL_ENDPOINTS"):
    _parser.error("set ETCDCTL_ENDPOINTS to the URLs of the members, with commas between them")

FIXED: bool = _arguments.fixed
STEPS = range(1, _arguments.steps + 1)
ENDPOINTS = os.environ["ETCDCTL_ENDPOINTS"].split(",")

_checks = 0


def connect(endpoints: list[str], timeout: float | None) -> Client:
    """Returns a client. After an error, it uses another endpoint if it has one."""
    addresses = (endpoint.removeprefix("http://").split(":") for endpoint in endpoints)
    rest = 3 * PAUSE if len(endpoints) > 1 else 0
    members = [pyetcd.Endpoint(host, port, secure=False, time_retry=rest) for host, port in addresses]
    return Client(members, timeout=timeout, failover=True)


def check(holds: bool, message: str) -> None:
    """Exits with the message unless the invariant holds."""
    global _checks
    if not holds and not _arguments.no_check:
        os.write(sys.stderr.fileno(), f"violated: {message}\n".encode())
        os._exit(1)
    _checks += 1


def run(*loops: Callable[[], None]) -> NoReturn:
    """Runs each loop in a thread until the time is over, all have ended, or one of them has an exception."""

    def crash(thread: threading.ExceptHookArgs) -> None:
        threading.__excepthook__(thread)
        os._exit(2)

    threading.excepthook = crash
    threads, end = [threading.Thread(target=loop, daemon=True) for loop in loops], time.monotonic() + _arguments.seconds
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(end - time.monotonic())
    print(f"ok: {_checks} checks", flush=True)
    os._exit(0)
