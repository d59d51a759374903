"""What the drivers in Python share: their arguments, their loop and their exit codes."""

import argparse
import os
import sys
import threading
import time
import traceback
from collections.abc import Callable
from typing import NoReturn

# The seconds between two steps.
PAUSE = 0.25
# The seconds that the invariant may take to hold after the work.
PATIENCE = 45
# So many answers in a row must contradict the invariant. Otherwise etcd may just have come back.
MISSES_MIN = 20

_parser = argparse.ArgumentParser(description=sys.modules["__main__"].__doc__)
_parser.add_argument("--seconds", type=int, default=35, help="how long to work")
_arguments = _parser.parse_args()
if not os.environ.get("ETCDCTL_ENDPOINTS"):
    _parser.error("set ETCDCTL_ENDPOINTS to the URLs of the members, with commas between them")

ADDRESSES = [url.removeprefix("http://") for url in os.environ["ETCDCTL_ENDPOINTS"].split(",")]


def _exit(code: int, message: str) -> NoReturn:
    print(message, file=sys.stderr if code else sys.stdout, flush=True)
    os._exit(code)


sys.excepthook = lambda _, error, __: _exit(2, "".join(traceback.format_exception(error)))


def run(step: Callable[[bool], bool], errors: tuple[type[Exception], ...], violation: str) -> NoReturn:
    """Repeats `step` for --seconds, and then until the invariant holds.

    `step` learns whether that time is over. It returns whether the invariant holds, or raises one of `errors`.
    """
    checks = misses = 0
    end = time.monotonic() + _arguments.seconds

    def give_up() -> None:
        if misses >= MISSES_MIN:
            _exit(1, f"violated: {violation}")
        _exit(2, "etcd has not answered for long enough to check the invariant")

    # In a thread, because a call of the library can block.
    threading.Timer(_arguments.seconds + PATIENCE, give_up).start()
    while True:
        is_over = time.monotonic() >= end
        try:
            if step(is_over):
                checks, misses = checks + 1, 0
                if is_over:
                    _exit(0, f"ok: {checks} checks")
            else:
                misses += 1
        except errors:
            misses = 0
        time.sleep(PAUSE)
