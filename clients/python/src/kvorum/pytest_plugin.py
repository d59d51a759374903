"""Fixtures for pytest. `@pytest.mark.kvorum(tls=True)` gives them the options of `start_cluster`."""

import re
from collections.abc import Iterator
from typing import Any

import pytest

from . import Cluster, start_cluster, start_server

# pytest would print the options, which can contain a password.
__tracebackhide__ = True


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "kvorum(**options): options for kvorum_cluster and kvorum_server")


def pytest_terminal_summary(terminalreporter: Any) -> None:
    """Shows the note of a cluster that hides etcd's errors. pytest hides the output of a test that passes."""
    for reports in terminalreporter.stats.values():
        for report in reports:
            if note := re.search(r"^kvorum: note: .*", getattr(report, "capstderr", ""), re.MULTILINE):
                terminalreporter.write_line(f"{report.nodeid}: {note[0]}", yellow=True)
                return


def _options(request: pytest.FixtureRequest) -> dict[str, Any]:
    """Returns the options of all marks. Those of a test replace those of its class and its module."""
    marks = reversed(list(request.node.iter_markers("kvorum")))
    return {name: value for mark in marks for name, value in mark.kwargs.items()}


@pytest.fixture
def kvorum_cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """A cluster of three members, with faults on demand. It ends with the test."""
    with start_cluster(**_options(request)) as cluster:
        yield cluster


@pytest.fixture
def kvorum_server(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """One server, with faults on demand. It ends with the test."""
    with start_server(**_options(request)) as server:
        yield server
