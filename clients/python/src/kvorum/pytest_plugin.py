"""Fixtures for pytest, and its option `--kvorum-explore`.

`@pytest.mark.kvorum(tls=True)` gives the fixtures the options of `start_cluster`.
"""

import os
import re
from collections.abc import Iterator
from typing import Any

import pytest

from . import Cluster, _explore, start_cluster, start_server

# pytest would print the options, which can contain a password.
__tracebackhide__ = True

# The members of each fixture, unless its options say otherwise.
MEMBERS = {"kvorum_cluster": 3, "kvorum_server": 1}

_FAILURE = pytest.StashKey[str]()
_ATTACHED = pytest.StashKey[list[str]]()


def pytest_addoption(parser: pytest.Parser) -> None:
    add = parser.getgroup("kvorum").addoption
    add(
        "--kvorum-explore",
        action="store_true",
        help="try faults at the requests of each test with a kvorum fixture",
    )
    add("--kvorum-explore-flags", default="", metavar="FLAGS", help="flags of `kvorum test-cluster explore`")


@pytest.hookimpl(tryfirst=True)
def pytest_cmdline_main(config: pytest.Config) -> None:
    if _explore.VARIABLE in os.environ:
        config.pluginmanager.register(_explore.Explored(config))


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "kvorum(**options): options for kvorum_cluster and kvorum_server")
    config.addinivalue_line("markers", "kvorum_explore(plan=None): always try this plan, or all, on the test")


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Explores the test before its own fixtures exist, because they can take ports or files."""
    marks = [
        mark.args[0] if mark.args else mark.kwargs.get("plan") for mark in item.iter_markers("kvorum_explore")
    ]
    fixtures = sorted(MEMBERS.keys() & set(getattr(item, "fixturenames", [])))
    explores_all = (
        fixtures and item.config.getoption("kvorum_explore") and not item.get_closest_marker("xfail")
    )
    if _explore.VARIABLE in os.environ or not (marks or explores_all):
        return
    if len(fixtures) != 1:
        _note(item, "it was not explored; use either kvorum_cluster or kvorum_server", is_failure=bool(marks))
        return
    options = {"members": MEMBERS[fixtures[0]], **_options(item), "attach": None, "timeout": None}
    if fixtures == ["kvorum_server"]:
        options["members"] = 1
    for plan in [None] if explores_all else marks:
        code, text = _explore.explore(item, options, plan)
        if code == 2:
            pytest.exit(text, returncode=pytest.ExitCode.USAGE_ERROR)
        _note(item, text, is_failure=code == 1 or (code != 0 and bool(marks)))


def _note(item: pytest.Item, text: str, is_failure: bool) -> None:
    if is_failure:
        item.stash[_FAILURE] = f"{item.stash.get(_FAILURE, '')}\n\n{text}".strip()
    else:
        item.add_report_section("setup", "kvorum explore", text)


@pytest.hookimpl(trylast=True)
def pytest_runtest_call(item: pytest.Item) -> None:
    """Fails a test that passes without faults, if its exploration has failed."""
    __tracebackhide__ = False
    if _FAILURE in item.stash:
        pytest.fail(item.stash[_FAILURE], pytrace=False)


def pytest_terminal_summary(terminalreporter: Any) -> None:
    """Shows what kvorum says about the tests that pass. pytest hides their output."""
    reports = [one for stats in terminalreporter.stats.values() for one in stats if hasattr(one, "when")]
    has_note = False
    for report in [one for one in reports if one.when == "teardown"]:
        for line, word in re.findall(r"^(kvorum: (note|warning): .*)", report.capstderr, re.MULTILINE):
            if word == "warning" or not has_note:
                terminalreporter.write_line(f"{report.nodeid}: {line}", yellow=True)
            has_note |= word == "note"
        for _, text in report.get_sections("Captured kvorum explore"):
            # The details are indented.
            lines = [line for line in text.splitlines() if terminalreporter.verbosity > 0 or line[:1].strip()]
            terminalreporter.write_line("\n  ".join([f"{report.nodeid}: kvorum explore:", *lines]))
    later = terminalreporter.config.stash.get(_ATTACHED, [])[1:]
    if any(report.failed and report.nodeid in later for report in reports):
        terminalreporter.write_line(
            "kvorum: note: with attach, the tests share the keys of one cluster. "
            "`pytest --kvorum-explore` gives each test an empty store.",
            yellow=True,
        )


def _options(item: pytest.Item) -> dict[str, Any]:
    """Returns the options of all marks. Those of a test replace those of its class and its module."""
    marks = reversed(list(item.iter_markers("kvorum")))
    return {name: value for mark in marks for name, value in mark.kwargs.items()}


def _fixture_options(item: pytest.Item) -> dict[str, Any]:
    options = _options(item)
    if _explore.VARIABLE in os.environ:
        return {**options, "attach": True}
    if options.get("attach") and os.environ.get("KVORUM_TEST_ENDPOINTS"):
        item.config.stash.setdefault(_ATTACHED, []).append(item.nodeid)
        # With a bug, kvorum shows the last lines before its fault.
        if capture := item.config.pluginmanager.getplugin("capturemanager"):
            with capture.global_and_fixture_disabled():
                os.write(2, f"\nkvorum: {item.nodeid} begins\n".encode())
    return options


@pytest.fixture
def kvorum_cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """A cluster of three members, with faults on demand. It ends with the test."""
    with start_cluster(**_fixture_options(request.node)) as cluster:
        yield cluster


@pytest.fixture
def kvorum_server(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """One server, with faults on demand. It ends with the test."""
    with start_server(**_fixture_options(request.node)) as server:
        yield server
