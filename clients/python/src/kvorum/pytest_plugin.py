"""Fixtures for pytest, and its option `--kvorum-explore`.

`@pytest.mark.kvorum(tls=True)` gives the fixtures the options of `start_cluster`.
"""

import os
import re
import sys
import time
from collections.abc import Generator, Iterator
from typing import Any, cast

import pytest

from . import (
    Cluster,
    Kubernetes,
    KubernetesOptions,
    KvorumError,
    _explore,
    _explored,
    _real_cluster,
    start_cluster,
    start_server,
)
from ._worker import Worker, direct_clients

# pytest would print the options, which can contain a password.
__tracebackhide__ = True

_HOOKS = _explored.Explored() if _explored.VARIABLE in os.environ else _explore.Explorer()
_ATTACHED = pytest.StashKey[list[str]]()
_BEGAN = pytest.StashKey[float]()


def pytest_addoption(parser: pytest.Parser) -> None:
    add = parser.getgroup("kvorum").addoption
    add(
        "--kvorum-explore",
        action="store_true",
        help="try faults at the requests of each test that has a kvorum cluster",
    )
    add("--kvorum-explore-flags", default="", metavar="FLAGS", help="flags of `kvorum explore`")


@pytest.hookimpl(tryfirst=True)
def pytest_cmdline_main(config: pytest.Config) -> None:
    if isinstance(_HOOKS, _explored.Explored):
        _HOOKS.configure(config)


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "kvorum(**options): options for kvorum_cluster and kvorum_server")
    config.addinivalue_line("markers", "kvorum_kubernetes(**options): options for kvorum_kubernetes")
    config.addinivalue_line("markers", "kvorum_explore(plan=None): always try this plan, or all, on the test")
    config.pluginmanager.register(_HOOKS)
    is_first = isinstance(_HOOKS, _explore.Explorer) and not hasattr(config, "workerinput")
    if is_first and config.getoption("kvorum_explore") and not config.getoption("setuponly", False):
        config.pluginmanager.register(_explore.Totals())


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    # Fixtures with a wider scope run before the control plane starts. pytest also calls this for the tests
    # that are not selected, so a test that lacks the fixture is safe when it runs alone.
    if "kvorum_kubernetes" in metafunc.fixturenames:
        _real_cluster.hide()


def pytest_itemcollected(item: pytest.Item) -> None:
    # Methods of unittest's classes are not generated.
    if "kvorum_kubernetes" in getattr(item, "fixturenames", ()):
        _real_cluster.hide()


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    item.stash[_BEGAN] = time.time()


# As the outermost wrapper, it sees that an expected failure is none.
@pytest.hookimpl(hookwrapper=True, tryfirst=True)
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]) -> Generator[None, Any, None]:
    # A test that has failed or was skipped has not got as far as its faults.
    if call.excinfo and call.when != "teardown":
        _allow_faults_without_effect()
    elif call.excinfo:
        # The error of a fixture has prevented the check. These faults must not count for the next test.
        _take_failures()
    report = (yield).get_result()
    if report.failed and call.when != "teardown":
        for plane in [one for one in Kubernetes._open if not one._is_idle]:
            # A control plane can outlive a test without a reset, and a test can reset it.
            text = plane._describe_failure(item.name, item.stash.get(_BEGAN, call.start))
            report.sections.append(("kvorum", text))


def pytest_keyboard_interrupt() -> None:
    _allow_faults_without_effect()


def _allow_faults_without_effect() -> None:
    for cluster in Cluster._open:
        cluster.allow_faults_without_effect()


@pytest.hookimpl(trylast=True)
def pytest_runtest_teardown() -> None:
    """Fails the test if a fault has had no effect on a cluster that outlives it."""
    for failure in _take_failures():
        raise failure


def _take_failures() -> list[KvorumError]:
    failures = [cluster._take_failure() for cluster in Cluster._open if cluster._is_unchecked]
    return [failure for failure in failures if failure]


def pytest_terminal_summary(terminalreporter: Any) -> None:
    """Shows what kvorum says about the tests that pass. pytest hides their output."""
    reports = [one for stats in terminalreporter.stats.values() for one in stats if hasattr(one, "when")]
    for report in [one for one in reports if one.when == "teardown"]:
        for line in re.findall(r"^kvorum: warning: .*", report.capstderr, re.MULTILINE):
            terminalreporter.write_line(f"{report.nodeid}: {line}", yellow=True)
        for _, text in report.get_sections(_explore.SECTION):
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


def _options(item: pytest.Item, marker: str = "kvorum") -> dict[str, Any]:
    """Returns the options of all marks. Those of a test replace those of its class and its module."""
    marks = reversed(list(item.iter_markers(marker)))
    return {name: value for mark in marks for name, value in mark.kwargs.items()}


def _fixture_options(item: pytest.Item) -> dict[str, Any]:
    options = _options(item)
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


@pytest.fixture(scope="session")
def kvorum_kubernetes_options() -> KubernetesOptions:
    """Override this in conftest.py to give `kvorum_kubernetes` the options of `start_kubernetes`."""
    return {}


@pytest.fixture(scope="session")
def _kvorum_worker() -> Iterator[Worker]:
    worker = Worker()
    yield worker
    worker.close()


@pytest.fixture
def kvorum_kubernetes(
    request: pytest.FixtureRequest,
    kvorum_kubernetes_options: KubernetesOptions,
    _kvorum_worker: Worker,
) -> Iterator[Kubernetes]:
    """A control plane, to which KUBECONFIG leads. Each worker starts one, and resets it between tests."""
    options = {**kvorum_kubernetes_options, **_options(request.node, "kvorum_kubernetes")}
    plane = _kvorum_worker.clean_plane(cast(KubernetesOptions, options))
    # The clean-up of the last test can still have written.
    request.node.stash[_BEGAN] = time.time()
    # With the fixture `monkeypatch`, its `undo` would lead a test to the developer's real cluster.
    with pytest.MonkeyPatch.context() as patch:
        direct_clients(plane, patch)
        plane._after_restart = lambda: direct_clients(plane, patch)
        plane._is_idle = False
        yield plane
        plane._is_idle = True
        plane._after_restart = lambda: None
    sys.stderr.write(plane._process.take_log())
