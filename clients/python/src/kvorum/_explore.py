"""`pytest --kvorum-explore`: lets `kvorum test-cluster explore` run each test in processes of its own.

The same plugin runs in these processes. There it tells kvorum when the test begins, and how it ends.
"""

from __future__ import annotations

import faulthandler
import json
import os
import re
import shlex
import subprocess
import sys
import sysconfig
import threading
import traceback
from collections.abc import Generator, Mapping
from types import FrameType
from typing import Any
from urllib.parse import urlencode

import pytest

from ._cluster import TIMEOUT_SECS, _options, _request
from ._process import find_binary

# The ID of the test, in the processes that kvorum starts.
VARIABLE = "KVORUM_EXPLORED_TEST"
# Each test has this budget, unless the user gives another one.
BUDGET = "--budget=1m"
# kvorum takes a test for hanging only after a longer time.
HANG_SECS = 9
# So many exceptions of a test are checked for being the first one after the fault.
EXCEPTIONS_MAX = 1000
TEXT_CHARS_MAX = 300

# The mistakes that Python itself detects. A subclass can be an error of a library.
CRASHES = (
    AttributeError,
    IndexError,
    KeyError,
    NameError,
    RecursionError,
    TypeError,
    UnboundLocalError,
    ZeroDivisionError,
)
REPEAT = re.compile(r"^  repeat: +kvorum test-cluster explore .*? --schedule '(.*?)' -- .*", re.MULTILINE)
LIBRARIES = tuple(sysconfig.get_path(name) for name in ("stdlib", "purelib", "platlib"))


def explore(item: pytest.Item, options: Mapping[str, Any], plan: str | None) -> tuple[int, str]:
    """Returns the exit code and the result of `explore` for one test. The code is 1 if it could not begin."""
    config = item.config
    flags = [f"--{option}" for option in _options(options)]
    flags += [BUDGET, *shlex.split(config.getoption("kvorum_explore_flags"))]
    if plan:
        flags = [*(flag for flag in flags if not flag.startswith("--faults")), f"--schedule={plan}"]
    # The options stay, because fixtures can depend on them.
    command = [sys.executable, "-m", "pytest", *config.invocation_params.args, "--capture=no", "--tb=short"]
    done = subprocess.run(
        [find_binary(), "test-cluster", "explore", "--start=request", *flags, "--", *command],
        cwd=config.invocation_params.dir,
        env={
            **os.environ,
            VARIABLE: f"{item.path}::{item.nodeid.partition('::')[2]}",
            "PYTHONUNBUFFERED": "1",
        },
        stdin=subprocess.DEVNULL,
        capture_output=True,
        check=False,
    )
    text = done.stdout or done.stderr
    mark = r'  repeat:    with this line above the test, it is a regression test:\n             @pytest.mark.kvorum_explore("\1")'
    code = 1 if done.returncode != 2 and not done.stdout else done.returncode
    return code, REPEAT.sub(mark, text.decode(errors="replace").strip())


def _own(stack: traceback.StackSummary) -> list[traceback.FrameSummary]:
    """Returns the frames of the user's code, or all if that is installed as a library."""
    return [frame for frame in stack if not frame.filename.startswith((*LIBRARIES, "<"))] or list(stack)


def _described(error: BaseException) -> str:
    frames = _own(traceback.extract_tb(error.__traceback__))[-1:]
    place = "".join(f"{os.path.relpath(frame.filename)}:{frame.lineno}" for frame in frames)
    message = str(error).strip().partition("\n")[0][:TEXT_CHARS_MAX]
    return f"{place}: {type(error).__name__}: {message}"


class Explored:
    """The hooks in a process that kvorum has started."""

    def __init__(self, config: pytest.Config) -> None:
        # The files and the workers are those of the first pytest.
        directory = os.environ["KVORUM_TEST_DIRECTORY"]
        vars(config.option).update(
            basetemp=f"{directory}/pytest",
            xmlpath=None,
            numprocesses=0,
            usepdb=False,
            no_cov=True,
            verbose=-2,
        )
        config.args = [os.environ[VARIABLE]]
        self._control = os.environ["KVORUM_TEST_CLUSTER"]
        self._dead_thread: str | None = None
        self._exceptions_left = EXCEPTIONS_MAX

    def _trace(self, frame: FrameType, event: str, argument: Any) -> Any:
        """Prints where the first exception after the fault is raised. The test may handle it, and pass."""
        frame.f_trace_lines = False
        if event == "exception" and self._exceptions_left and issubclass(argument[0], Exception):
            if issubclass(argument[0], (StopIteration, StopAsyncIteration, *CRASHES)):
                return self._trace
            self._exceptions_left -= 1
            if json.loads(_request(self._control, "GET", "/progress", TIMEOUT_SECS))["faults"]:
                self._exceptions_left = 0
                stack = "".join(traceback.format_list(_own(traceback.extract_stack(frame))))
                sys.stderr.write(
                    f"The first exception after the fault is {argument[0].__name__}, in:\n{stack}"
                )
        return self._trace if self._exceptions_left else None

    @pytest.hookimpl(hookwrapper=True, trylast=True)
    def pytest_runtest_call(self) -> Generator[None, None, None]:
        def note(thread: threading.ExceptHookArgs) -> None:
            if thread.exc_value and thread.exc_type is not SystemExit:
                self._dead_thread = f"{_described(thread.exc_value)}, which has ended a thread"
            traceback.print_exception(thread.exc_value)

        hook, threading.excepthook = threading.excepthook, note
        faulthandler.dump_traceback_later(HANG_SECS, repeat=True, file=2)
        _request(self._control, "POST", "/start", TIMEOUT_SECS)
        sys.settrace(self._trace)
        yield
        sys.settrace(None)
        faulthandler.cancel_dump_traceback_later()
        threading.excepthook = hook

    # With unittest, an earlier hook supplies the exception.
    @pytest.hookimpl(hookwrapper=True)
    def pytest_runtest_makereport(self, call: pytest.CallInfo[None]) -> Generator[None, None, None]:
        yield
        if call.when != "call":
            return
        end = {"crash": self._dead_thread} if self._dead_thread else {}
        if call.excinfo and not end:
            error = call.excinfo.value
            is_assertion = isinstance(error, (AssertionError, pytest.fail.Exception))
            kind = "assertion" if is_assertion else "crash" if type(error) in CRASHES else "error"
            end = {kind: _described(error)}
        _request(self._control, "POST", f"/end?{urlencode(end)}", TIMEOUT_SECS)
