"""`pytest --kvorum-explore`: lets `kvorum explore` run each test in processes of its own.

A test first runs as usual, which shows whether it has a cluster. Its result waits for its exploration.
"""

from __future__ import annotations

import faulthandler
import json
import os
import re
import shlex
import subprocess
import sys
import tempfile
from collections.abc import Generator
from dataclasses import dataclass, field
from itertools import zip_longest
from pathlib import Path
from typing import Any, Literal

import pytest
from _pytest.runner import runtestprotocol

from ._cluster import Cluster, Options, Starter, _flags
from ._explored import VARIABLE, Selection, positions
from ._process import find_binary

# pytest would print the arguments of these functions, which can be passwords.
__tracebackhide__ = True

EXIT_BUG, EXIT_USAGE, EXIT_UNTESTED = 1, 2, 125
# The column of the labels in the text of a result.
LABEL_WIDTH = 11
# The section of a report with the result of a test that has not failed.
SECTION = "kvorum explore"
# The properties of a test in JUnit XML.
SUMMARY, TRIED, LEFT = "kvorum_explore", "kvorum_plans_tried", "kvorum_plans_not_tried"

# Parameters with such a part in their ID probably have another one in the next session.
RANDOM_ID = re.compile(r"\[.*([0-9a-f]{8}|\d{6}).*\]$")

NEW_FIXTURES = "--kvorum-explore sets up all fixtures again, so this test lacks the keys of earlier tests."
NEEDS_CLUSTER = "use the fixture kvorum_server or kvorum_cluster, or kvorum.start_server() in a fixture"


@dataclass
class Result:
    """What one call of `explore` means for a test. It is skipped if no fault can affect it."""

    outcome: Literal["passed", "failed", "skipped"]
    text: str
    report: dict[str, Any] = field(default_factory=dict)


@dataclass
class Started:
    """A cluster, and the fixture that has started it, if any."""

    cluster: Cluster
    options: Options
    fixture: Any

    def is_open(self) -> bool:
        return self.cluster._process is not None


def _pytest_command() -> list[str]:
    """Starts pytest as the user has. `python -m pytest` also imports from the working directory."""
    script = sys.argv[0] if sys.argv else ""
    return [sys.executable, *([script] if Path(script).name in ("pytest", "py.test") else ["-m", "pytest"])]


class Explorer:
    """The hooks in the user's pytest. It must exist before a conftest.py starts a cluster."""

    def __init__(self) -> None:
        # Fixtures can add the addresses of their clusters.
        self._variables = dict(os.environ)
        # Those that were open during the current test.
        self._started: list[Started] = []
        # The fixtures that are being set up.
        self._setting_up: list[object] = []
        # The clusters of the current test, and the fixtures that its body has requested.
        self._clusters: list[Started] = []
        self._fixtures: list[str] = []
        self._has_ended_fixtures = False
        self._start, Starter.start = Starter.start, self._note_start

    def _note_start(self, options: Options) -> Cluster:
        cluster = self._start(options)
        self._started.append(Started(cluster, options, self._setting_up[-1] if self._setting_up else None))
        return cluster

    @pytest.hookimpl(hookwrapper=True)
    def pytest_fixture_setup(self, fixturedef: object) -> Generator[None, None, None]:
        self._setting_up.append(fixturedef)
        yield
        self._setting_up.pop()

    @pytest.hookimpl(hookwrapper=True)
    def pytest_runtest_call(self, item: pytest.Item) -> Generator[None, None, None]:
        # Only this has the cached fixtures that a test gets from `getfixturevalue`.
        used = getattr(getattr(item, "_request", None), "_fixture_defs", {})
        declared, earlier = set(used), len(self._started)
        yield
        self._fixtures = [name for name in used if name not in declared]
        own = [one for one in self._started[:earlier] if one.fixture in used.values()] + self._started[
            earlier:
        ]
        # A fixture can also extend another one with its name, or a module can start a cluster when it is imported.
        self._clusters = own or [
            one for one in self._started if not one.fixture or one.fixture.argname in used
        ]

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_protocol(self, item: pytest.Item, nextitem: pytest.Item | None) -> bool | None:
        self._started = [one for one in self._started if one.is_open()]
        if not (item.config.getoption("kvorum_explore") or item.get_closest_marker("kvorum_explore")):
            return None
        item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
        failures = item.session.testsfailed
        reports = runtestprotocol(item, log=False, nextitem=nextitem)
        has_passed = all(report.passed and not hasattr(report, "wasxfail") for report in reports)
        # The failure of a subtest is reported already.
        if has_passed and reports[1].when == "call" and failures == item.session.testsfailed:
            self._explore_passed(item, *reports[1:])
        elif reports[1].failed and self._has_ended_fixtures:
            reports[1].sections.append(("kvorum", NEW_FIXTURES))
        for report in reports:
            item.ihook.pytest_runtest_logreport(report=report)
        item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
        return True

    def _explore_passed(
        self, item: pytest.Item, call: pytest.TestReport, teardown: pytest.TestReport
    ) -> None:
        """Changes the reports of a test that has passed without faults."""
        marks = item.iter_markers("kvorum_explore")
        plans = [mark.args[0] if mark.args else mark.kwargs.get("plan") for mark in marks]
        if not (self._clusters or plans):
            return
        needs_fault = bool(plans) or any(flag in ("--strict", "--strict=true") for flag in _user_flags(item))
        _cancel_time_limits(item)
        if item.config.getoption("kvorum_explore"):
            plans = [None]
            # A fixture of the session can hold ports or files that the runs need. The next test sets it up again.
            if any(one.fixture and one.is_open() for one in self._clusters):
                self._has_ended_fixtures = True
                _end_fixtures(item, teardown)
        results = [self._explore(item, plan) for plan in plans]
        text = "\n\n".join(result.text for result in results)
        call.duration += sum(one.report.get("length_ms", 0) for one in results) / 1000
        outcomes = {result.outcome for result in results}
        if "failed" in outcomes or ("skipped" in outcomes and needs_fault):
            call.outcome, call.longrepr = "failed", text
        elif "skipped" in outcomes:
            call.outcome, call.longrepr = "skipped", (str(item.path), (item.location[1] or 0) + 1, text)
        if not call.failed:
            teardown.sections.append((SECTION, text))
        properties = [
            (SUMMARY, "; ".join(one.report.get("summary", "nothing was tested") for one in results)),
            (TRIED, sum(one.report.get("tried", 0) for one in results)),
            (LEFT, sum(one.report.get("left", 0) for one in results)),
        ]
        teardown.user_properties.extend(properties)

    def _explore(self, item: pytest.Item, plan: str | None) -> Result:
        if not self._clusters:
            return Result("skipped", f"not explored: the test has no cluster; {NEEDS_CLUSTER}")
        if len(self._clusters) > 1:
            return Result("skipped", f"not explored: the test has {len(self._clusters)} clusters; use one")
        options, name = self._clusters[0].options, RANDOM_ID.sub("", item.nodeid)
        flags = [*_flags({"members": 3, **options}), f"--test-name={name}", *_user_flags(item)]
        if plan:
            flags = [*(flag for flag in flags if not flag.startswith("--faults")), f"--schedule={plan}"]
        # The options stay, because fixtures can depend on them.
        invocation = item.config.invocation_params
        command = [*_pytest_command(), *invocation.args, "--capture=no", "--tb=short"]
        with tempfile.TemporaryDirectory() as directory:
            file = Path(directory, "report.json")
            done = subprocess.run(
                [find_binary(), "explore", "--start=request", f"--report={file}", *flags, "--", *command],
                cwd=invocation.dir,
                env={**self._variables, VARIABLE: json.dumps(self._selection(item)), "PYTHONUNBUFFERED": "1"},
                stdin=subprocess.DEVNULL,
                capture_output=True,
                errors="replace",
                check=False,
            )
            report = json.loads(file.read_bytes()) if file.exists() else {}
        if done.returncode == EXIT_UNTESTED and not report and self._fixtures:
            # These may need something that the body does first.
            self._fixtures = []
            return self._explore(item, plan)
        return _result(done, report)

    def _selection(self, item: pytest.Item) -> Selection:
        classes = [node.name for node in item.listchain() if isinstance(node, pytest.Class)]
        return {
            "function": "::".join([str(item.path), *classes, getattr(item, "originalname", item.name)]),
            "name": item.name,
            "positions": positions(item),
            "fixtures": self._fixtures,
            "variables": {
                name: value for name, value in self._variables.items() if name.startswith("ETCDCTL_")
            },
        }


def _user_flags(item: pytest.Item) -> list[str]:
    return shlex.split(item.config.getoption("kvorum_explore_flags"))


def _cancel_time_limits(item: pytest.Item) -> None:
    """They are meant for one run of the test."""
    faulthandler.cancel_dump_traceback_later()
    if cancel := getattr(item.config.hook, "pytest_timeout_cancel_timer", None):
        cancel(item=item)


def _end_fixtures(item: pytest.Item, teardown: pytest.TestReport) -> None:
    ended = pytest.CallInfo.from_call(
        lambda: item.session._setupstate.teardown_exact(None), "teardown", reraise=KeyboardInterrupt
    )
    if ended.excinfo:
        teardown.outcome, teardown.longrepr = "failed", item.repr_failure(ended.excinfo)


def _text(report: dict[str, Any]) -> str:
    """The bugs come first, because pytest's summary has only the first line."""
    blocks = report["document"]
    sections = [block for block in blocks if "fields" in block]
    sentences = [block["text"] for block in blocks if "fields" not in block]
    # The first sections are those of the bugs, in the same order.
    schedules = [bug["schedule"] for bug in report["reports"]]
    texts = [_section(*pair) for pair in zip_longest(sections, schedules[: len(sections)])]
    if schedules or report["enough_budget_ms"] is None:
        return "\n\n".join([*texts, "\n".join(sentences)])
    # The first sentence says that the exploration is incomplete.
    return "\n\n".join([sentences[0], *texts, "\n".join(sentences[1:])])


def _section(section: dict[str, Any], schedule: str | None) -> str:
    lines = [section["text"]]
    for one in section["fields"]:
        label, values = one["label"], one["lines"]
        if label == "repeat":
            mark = f"@pytest.mark.kvorum_explore({json.dumps(schedule)})"
            values = ["with this line above the test, it is a regression test:", mark]
        for index, value in enumerate(values):
            lines.append(f"  {'' if index else label + ':':{LABEL_WIDTH}}{value}")
    return "\n".join(lines)


def _result(done: subprocess.CompletedProcess[str], report: dict[str, Any]) -> Result:
    # Without a report, kvorum could not write the file, and only its output has the result.
    text = _text(report) if "document" in report else done.stdout.strip()
    if done.returncode == EXIT_USAGE:
        # A worker of pytest-xdist would not show the reason of an exit.
        if "PYTEST_XDIST_WORKER" not in os.environ:
            pytest.exit(done.stderr.strip(), returncode=pytest.ExitCode.USAGE_ERROR)
    elif done.returncode in (0, EXIT_BUG) and report:
        return Result("failed" if done.returncode else "passed", text, report)
    elif done.returncode == EXIT_UNTESTED and report and not report["plans"]:
        which = "for the selected faults" if report["requests"] else "to the endpoints of its cluster"
        return Result("skipped", f"not explored: the body of the test sends no request {which}", report)
    return Result("failed", f"{text}\n{done.stderr}".strip(), report)


class Totals:
    """Sums up what `--kvorum-explore` has tried, also in the workers of pytest-xdist."""

    def __init__(self) -> None:
        self._tests = self._explored = self._tried = self._left = 0

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.when == "teardown":
            properties: dict[str, Any] = dict(report.user_properties)
            self._tests += 1
            self._explored += properties.get(TRIED, 0) > 0
            self._tried += properties.get(TRIED, 0)
            self._left += properties.get(LEFT, 0)

    @pytest.hookimpl(hookwrapper=True)
    def pytest_runtestloop(self, session: pytest.Session) -> Generator[None, None, None]:
        """Adds an error, which JUnit XML shows too, if the session would pass without a fault."""
        yield
        if self._tests and not self._explored and not session.testsfailed:
            text = (
                f"--kvorum-explore has explored no test; {NEEDS_CLUSTER}, and send requests to its endpoints"
            )
            session.ihook.pytest_collectreport(
                report=pytest.CollectReport("kvorum-explore", "failed", text, [])
            )

    @pytest.hookimpl(trylast=True)
    def pytest_terminal_summary(self, terminalreporter: Any) -> None:
        terminalreporter.write_line(
            f"kvorum explore: {self._explored} of {self._tests} tests explored. "
            f"Plans: {self._tried} tried, {self._left} not tried."
        )
