"""The hooks in a pytest that `kvorum explore` has started. They tell it when the test begins, and how it ends."""

from __future__ import annotations

import faulthandler
import functools
import inspect
import json
import os
import sys
import sysconfig
import threading
import traceback
import unittest
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Any, TypedDict
from urllib.parse import urlencode

import pytest
from _pytest.runner import runtestprotocol

from ._cluster import TIMEOUT_SECS, Starter, _attach_as_client, _request

# It has a `Selection` as JSON.
VARIABLE = "KVORUM_EXPLORED_TEST"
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
ASSERTIONS = (AssertionError, pytest.fail.Exception)
LIBRARIES = tuple(sysconfig.get_path(name) for name in ("stdlib", "purelib", "platlib"))


class Selection(TypedDict):
    """The test to run."""

    function: str
    name: str
    # They identify parameters whose IDs differ in each process.
    positions: dict[str, int]
    # The fixtures that the body of the test requests with `getfixturevalue`.
    fixtures: list[str]
    # The user's own ETCDCTL_* variables.
    variables: dict[str, str]


def positions(item: pytest.Item) -> dict[str, int]:
    """Returns the position of each parameter among its values."""
    return dict(item.callspec.indices) if hasattr(item, "callspec") else {}


def _own(stack: traceback.StackSummary) -> list[traceback.FrameSummary]:
    """Returns the frames of the user's code, or all if that is installed as a library."""
    return [frame for frame in stack if not frame.filename.startswith((*LIBRARIES, "<"))] or list(stack)


def _described(error: BaseException) -> str:
    frames = _own(traceback.extract_tb(error.__traceback__))[-1:]
    place = "".join(f"{os.path.relpath(frame.filename)}:{frame.lineno}" for frame in frames)
    message = str(error).strip().partition("\n")[0][:TEXT_CHARS_MAX]
    return f"{place}: {type(error).__name__}: {message}"


def _reports(failure: BaseException, cause: BaseException) -> bool:
    """`pytest.fail` and `pytest.raises(match=...)` can wrap an error. Other assertions check the state after it."""
    names = [type(cause).__name__, str(cause).strip().partition("\n")[0]]
    is_explicit = failure.__cause__ is cause or isinstance(failure, pytest.fail.Exception)
    return is_explicit or any(name and name in str(failure) for name in names)


def _ending(error: BaseException) -> dict[str, str]:
    """Returns the parameter of `POST /end`."""
    if any(base.__name__ == "BaseExceptionGroup" for base in type(error).__mro__):
        group: Any = error
        return _ending(group.exceptions[0])
    if not isinstance(error, ASSERTIONS):
        return {"crash" if type(error) in CRASHES else "error": _described(error)}
    cause = error.__cause__ or error.__context__
    if cause and not isinstance(cause, ASSERTIONS) and type(cause) not in CRASHES and _reports(error, cause):
        return {"error": _described(cause)}
    return {"assertion": _described(error)}


class Explored:
    """Runs one test on the cluster of `kvorum explore`. It must exist before a conftest.py starts a cluster."""

    def __init__(self) -> None:
        self._selection: Selection = json.loads(os.environ.pop(VARIABLE))
        self._control = os.environ["KVORUM_TEST_CLUSTER"]
        self._directory = os.environ["KVORUM_TEST_DIRECTORY"]
        self._ending: dict[str, str] = {}
        self._exceptions_left = EXCEPTIONS_MAX
        given = dict(os.environ)
        Starter.start = lambda options: _attach_as_client(given, options.get("timeout", TIMEOUT_SECS))
        # etcdctl refuses a flag if its variable is set too.
        for name in [name for name in given if name.startswith("ETCDCTL_")]:
            del os.environ[name]
        os.environ.update(self._selection["variables"], COVERAGE_FILE=f"{self._directory}/coverage")

    def configure(self, config: pytest.Config) -> None:
        """Leaves the files, the workers and the choice of tests to the first pytest."""
        vars(config.option).update(
            dict.fromkeys(["xmlpath", "htmlpath", "report_log", "splits", "group"]),
            **dict.fromkeys(["usepdb", "lf", "stepwise", "cacheclear", "store_durations"], False),
            basetemp=f"{self._directory}/pytest",
            numprocesses=0,
            dist="no",
            tx=[],
            no_cov=True,
            verbose=-2,
        )
        config.args = [self._selection["function"]]

    @pytest.hookimpl(hookwrapper=True, tryfirst=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> Generator[None, None, None]:
        name = self._selection["name"]
        found = [item for item in items if item.name == name]
        found = found or [item for item in items if positions(item) == self._selection["positions"]]
        yield
        items[:] = found[:1]
        if not found:
            sys.stderr.write(
                f"kvorum: the test {name} was not found in a new process; give it fixed parameters\n"
            )
        elif isinstance(found[0], pytest.Function):
            # So their set-up gets no faults.
            found[0].fixturenames.extend(self._selection["fixtures"])

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> bool:
        """Keeps other plugins from repeating a test that fails."""
        runtestprotocol(item)
        return True

    @pytest.hookimpl(optionalhook=True)
    def pytest_timeout_set_timer(self) -> bool:
        """A fault adds time to a correct test, so only kvorum decides whether a run hangs."""
        return True

    @pytest.hookimpl(hookwrapper=True, trylast=True)
    def pytest_runtest_call(self, item: pytest.Item) -> Generator[None, Any, None]:
        if isinstance(item, pytest.Function) and isinstance(item.instance, unittest.TestCase):
            self._wrap_method(item)
            yield
            return
        with self._faults():
            outcome = yield
            if outcome.excinfo:
                self._note(outcome.excinfo[1])

    def pytest_runtest_makereport(self, call: pytest.CallInfo[None]) -> None:
        """Sees the failure of a subtest, after which the test goes on."""
        if call.excinfo and not call.excinfo.errisinstance((pytest.skip.Exception, pytest.xfail.Exception)):
            self._note(call.excinfo.value)

    def _wrap_method(self, item: pytest.Function) -> None:
        """unittest and its relatives run setUp and tearDown inside the call, and can replace exceptions."""
        case, method, subtest = item.instance, item.obj, item.instance.subTest

        def run(*arguments: Any, **named: Any) -> Any:
            with self._faults(), self._noting():
                result = method(*arguments, **named)
                # After `expectThat` of testtools.
                if getattr(case, "force_failure", False):
                    self._ending = self._ending or {"assertion": f"{item.name}: an expectation failed"}
                return result

        async def run_async(*arguments: Any, **named: Any) -> Any:
            with self._faults(), self._noting():
                return await method(*arguments, **named)

        @contextmanager
        def run_subtest(*arguments: Any, **named: Any) -> Iterator[None]:
            with subtest(*arguments, **named), self._noting(unittest.SkipTest):
                yield

        item.obj = functools.wraps(method)(run_async if inspect.iscoroutinefunction(method) else run)
        setattr(case, item.name, item.obj)
        case.subTest = run_subtest

    def _note(self, error: BaseException) -> None:
        """Keeps the first failure, because the later ones can be its consequences."""
        self._ending = self._ending or _ending(error)

    @contextmanager
    def _noting(self, *ignored: type[BaseException]) -> Iterator[None]:
        try:
            yield
        except BaseException as error:
            if not isinstance(error, ignored):
                self._note(error)
            raise

    @contextmanager
    def _faults(self) -> Iterator[None]:
        hook, threading.excepthook = threading.excepthook, self._note_thread
        faulthandler.dump_traceback_later(HANG_SECS, repeat=True, file=2)
        _request(self._control, "POST", "/start", TIMEOUT_SECS)
        sys.settrace(self._trace)
        try:
            yield
        finally:
            sys.settrace(None)
            faulthandler.cancel_dump_traceback_later()
            threading.excepthook = hook
            _request(self._control, "POST", f"/end?{urlencode(self._ending)}", TIMEOUT_SECS)

    def _note_thread(self, thread: threading.ExceptHookArgs) -> None:
        if thread.exc_value and thread.exc_type is not SystemExit:
            self._ending = {"crash": f"{_described(thread.exc_value)}, which has ended a thread"}
        traceback.print_exception(thread.exc_value)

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
