"""Runs pytest with the plugin on small suites."""

import subprocess
import sys
from pathlib import Path

SHOP = """
import json, threading, urllib.request
import pytest

def call(server, path, **fields):
    return json.load(urllib.request.urlopen(f"{server.endpoints[0]}/v3/kv/{path}", json.dumps(fields).encode()))

@pytest.fixture
def shop(kvorum_server):
    assert "kvs" not in call(kvorum_server, "range", key="YQ==")
    call(kvorum_server, "put", key="YQ==")
    yield kvorum_server
    call(kvorum_server, "deleterange", key="YQ==")

def test_hides_the_error(shop):
    try:
        found = call(shop, "range", key="YQ==")["kvs"]
    except OSError:
        found = []
        assert found

def test_loses_a_thread(shop):
    thread = threading.Thread(target=lambda: call(shop, "range", key="YQ=="))
    thread.start()
    thread.join()

def test_passes_the_error_on(shop):
    assert call(shop, "range", key="YQ==")["kvs"]
"""


def run_pytest(directory: Path, source: str, *flags: str) -> str:
    (directory / "test_it.py").write_text(source)
    command = [sys.executable, "-m", "pytest", "-q", *flags]
    return subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False).stdout


def test_pytest_explores_each_test_and_prints_a_regression_test(tmp_path: Path) -> None:
    printed = run_pytest(tmp_path, SHOP, "--kvorum-explore", "--kvorum-explore-flags=--faults=fail-request")
    assert "2 failed, 1 passed" in printed and "Plans: 1 tried (1 undecided)" in printed, printed
    assert "An assertion failed at test_it.py:20" in printed and "which has ended a thread" in printed
    assert "line 17, in test_hides_the_error" in printed
    assert "accept exactly failed-assertion range a in test test_it.py::test_hides_the_error" in printed
    mark = next(line.strip() for line in printed.splitlines() if "@pytest.mark" in line)
    printed = run_pytest(tmp_path, SHOP.replace("def test_hides", f"{mark}\ndef test_hides"))
    assert "1 failed, 2 passed" in printed and "failed-assertion" in printed, printed


FAULTS_WITHOUT_EFFECT = """
import kvorum, pytest

@pytest.fixture(scope="session")
def shared():
    with kvorum.start_server() as server:
        yield server

def test_own(kvorum_server):
    kvorum_server.lose_response(prefix="old/")

def test_expects_it(shared):
    shared.allow_faults_without_effect()
    shared.lose_response(prefix="a/")

def test_shared(shared):
    shared.lose_response(prefix="b/")

def test_skips(shared):
    shared.lose_response(prefix="c/")
    pytest.skip()

@pytest.fixture
def broken():
    yield
    raise OSError

def test_teardown(shared, broken):
    shared.lose_response(prefix="e/")

def test_has_an_effect(shared):
    shared.lose_response(prefix="d/")
    with pytest.raises(kvorum.KvorumError):
        shared.put("d/1", "")

def test_ends_a_server():
    import os, signal
    os.kill(kvorum.start_server().pid, signal.SIGKILL)

def test_needs_no_server():
    pass
"""


def test_a_fault_without_effect_fails_only_its_test(tmp_path: Path) -> None:
    printed = run_pytest(tmp_path, FAULTS_WITHOUT_EFFECT)
    assert "7 passed, 1 skipped, 3 errors" in printed, printed
    assert "ERROR test_it.py::test_own" in printed and "ERROR test_it.py::test_shared" in printed
    assert "ERROR test_it.py::test_teardown" in printed
    assert "the fault `lose-response prefix=old/` had no effect" in printed


FAIL_REQUESTS = ["--kvorum-explore", "--kvorum-explore-flags=--faults=fail-request"]
EXISTING = """
import os, unittest, urllib.request, uuid
import kvorum, pytest, testtools

def call(path):
    assert "ETCDCTL_ENDPOINTS" not in os.environ
    urllib.request.urlopen(f"{os.environ['URL']}/v3/kv/{path}", b'{"key": "YQ=="}')

@pytest.fixture(scope="session")
def store():
    with kvorum.start_server() as server:
        os.environ["URL"] = server.endpoints[0]
        call("put")
        yield

@pytest.mark.parametrize("_", [str(uuid.uuid4())])
def test_subtests(request, subtests, _):
    request.getfixturevalue("store")
    with subtests.test():
        pass
    with subtests.test():
        try:
            call("range")
        except OSError as error:
            pytest.fail(str(error))

@pytest.mark.usefixtures("store")
class TestTools(testtools.TestCase):
    def setUp(self):
        super().setUp()
        call("put")
        self.addCleanup(call, "deleterange")

    def test_it(self):
        with self.subTest():
            call("range")

@pytest.mark.usefixtures("store")
class TestAsync(unittest.IsolatedAsyncioTestCase):
    async def asyncTearDown(self):
        call("deleterange")

    async def test_it(self):
        call("range")

def test_sends_nothing(store):
    pass

def test_has_no_cluster():
    pass
"""


def test_only_the_bodies_of_existing_tests_get_faults(tmp_path: Path) -> None:
    printed = run_pytest(tmp_path, EXISTING, *FAIL_REQUESTS, "--junitxml=a.xml", "-n1")
    assert "4 passed, 1 skipped" in printed and "3 of 5 tests explored. Plans: 3 tried" in printed, printed
    assert (tmp_path / "a.xml").read_text().count("Plans: 1 tried (1 undecided)") == 3


def test_pytest_does_not_pass_without_a_fault(tmp_path: Path) -> None:
    for test, flags, result in [
        ("no_cluster", "", "1 error"),
        ("sends_nothing", "--strict", "1 failed"),
        ("TestAsync", "--budget=1ms", "1 failed"),
    ]:
        printed = run_pytest(
            tmp_path, EXISTING, "--kvorum-explore", f"--kvorum-explore-flags={flags}", "-k", test
        )
        assert result in printed and "0 of 1 tests explored" in printed, printed


def test_explored_runs_import_the_same_modules(tmp_path: Path) -> None:
    (tmp_path / "tests").mkdir()
    (tmp_path / "local.py").touch()
    check = "import importlib.util\nassert not importlib.util.find_spec('local')"
    (tmp_path / "tests" / "test_it.py").write_text(check + SHOP)
    command = [str(Path(sys.executable).with_name("pytest")), *FAIL_REQUESTS, "-k", "passes"]
    printed = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False).stdout
    assert "1 passed" in printed and "Plans: 1 tried" in printed, printed


def test_a_time_limit_counts_neither_the_exploration_nor_a_fault(tmp_path: Path) -> None:
    # The response is held for 7 seconds.
    flags = ["--kvorum-explore", "--kvorum-explore-flags=--faults=hold-response", "--timeout=6"]
    printed = run_pytest(tmp_path, SHOP, *flags, "-k", "passes")
    assert "1 passed" in printed and "Plans: 1 tried" in printed and "Timeout" not in printed, printed
