"""Tests of the installed package. tests/clients.sh runs them. Node.js and Go have the same tests."""

import json
import os
import re
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import pytest

import kvorum
from kvorum import Cluster, KvorumError

PATIENCE_SECS = 60
PASSWORD = "pass: wörd"
FAST_LOGIN = ["--bcrypt-cost=4"]


def fails(text: str) -> pytest.RaisesExc[KvorumError]:
    return pytest.raises(KvorumError, match=re.escape(text))


def wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + PATIENCE_SECS
    while not condition():
        assert time.monotonic() < deadline, "the condition is not met in time"
        time.sleep(0.02)


def has_ended(pid: int) -> bool:
    """A process that its new parent has not reaped has ended too."""
    state = subprocess.run(["ps", "-o", "stat=", "-p", str(pid)], capture_output=True, check=False).stdout
    return state.strip()[:1] in (b"", b"Z")


def test_each_action_of_the_binary_has_a_method(kvorum_cluster: Cluster) -> None:
    c = kvorum_cluster
    c.allow_faults_without_effect()
    lease = c.etcdctl("lease", "grant", "600").split()[1]
    c.etcdctl("put", f"--lease={lease}", "/A b=%/", "leased")
    assert not set(c.add_client("db")) & set(c.endpoints)
    c.expire_lease("/A b=%/")
    c.compact()
    c.hold_renewals("all")
    c.expire_tokens()
    c.save_snapshot()
    c.restore_snapshot()
    c.quiet()
    c.advance_clock("1s")
    c.move_leader("m1")
    c.add_member()
    c.remove_member("m4")
    c.isolate_client("db")
    c.delay_client("db", "2ms")
    c.drop_connections("db")
    c.lose_response(prefix="/A b&/", client="db", method="txn", count=2, probability=0.5)
    c.fail_request("no-leader", count=3)
    c.delay_request("3ms", method="put")
    c.late_write(count=2)
    c.hold_response(count=3)
    c.fail_read(count=4)
    c.advance_revision()
    c.hold_watch(prefix="a")
    c.delay_watch("4ms", prefix="b")
    c.cancel_watch(prefix="c")
    c.compact_watch(prefix="d")
    c.delay_disk("m2", "5ms")
    c.delay_network("m2", "6ms")
    c.fill_disk("m2")
    c.free_disk("m2")
    c.pause("m3")
    c.resume("m3")
    c.cut("m2", "m3")
    c.isolate("m3")
    c.partition("m1,m2", "m3")
    c.heal()
    c.no_leader("7ms")
    c.stop("m3")
    c.restart("m3")
    c.kill("m3")
    c.fail_disk("m2")
    applied = [action["action"] for action in json.loads(c.report())["actions"]]
    assert applied == Path("../actions.txt").read_text().splitlines()

    usage = subprocess.check_output([kvorum.find_binary(), "test-cluster", "actions", "--help"], text=True)
    names = set(re.findall(r"^  ([a-z-]+)", usage.partition("\nActions")[2], re.MULTILINE))
    others = {"members", "leader", "report", "start", "restart-command"}
    assert names == {action.split()[0] for action in applied} | others


def test_keys_go_to_the_leader_that_has_a_majority(kvorum_cluster: Cluster) -> None:
    kvorum_cluster.move_leader("m1")
    kvorum_cluster.isolate("m1")
    for value in ["", "-n ü\0\n", "x" * 200_000]:
        kvorum_cluster.put("--key", value)
        assert kvorum_cluster.get("--key") == value
    assert kvorum_cluster.get("missing") is None
    assert kvorum_cluster.leader()["name"] != "m1"
    assert [member["faults"] for member in kvorum_cluster.members()] == [["isolated"], [], []]


@pytest.mark.kvorum(tls=True, root_password=PASSWORD, member_flags=FAST_LOGIN)
def test_a_reset_works_with_tls_a_password_and_foreign_variables(
    kvorum_server: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    server, file = kvorum_server, tmp_path / "state"
    assert [url.partition(":")[0] for url in server.endpoints] == ["https"]
    # This proxy never answers.
    with socket.create_server(("127.0.0.1", 0)) as proxy:
        for name in ["http_proxy", "HTTP_PROXY", "https_proxy", "HTTPS_PROXY"]:
            monkeypatch.setenv(name, f"http://127.0.0.1:{proxy.getsockname()[1]}")
        for name in ["no_proxy", "NO_PROXY"]:
            monkeypatch.delenv(name, raising=False)
        monkeypatch.setenv("ETCDCTL_PASSWORD", "another")
        server.put("a", "saved")
        server.save_state(file, "--exclude=kept")
        for key in ["a", "b", "kept"]:
            server.put(key, "new")
        assert "+ b\n" in server.diff_state(file)
        server.reset_state(file)
        assert server.diff_state(file) == ""
        assert [server.get(key) for key in ["a", "b", "kept"]] == ["saved", None, "new"]
    with fails("authentication failed") as error:
        server.etcdctl("get", "a", f"--user=nobody:{PASSWORD}")
    assert PASSWORD not in str(error.getrepr(funcargs=True)) + repr(server)


def test_errors_have_the_text_of_the_server(kvorum_server: Cluster, tmp_path: Path) -> None:
    with fails("did you mean kill?"):
        kvorum_server.do("kil", "m1")
    with fails("POST /kill/m7: there is no member m7"):
        kvorum_server.kill("m7")
    with fails("No such file"):
        kvorum_server.diff_state(tmp_path / "missing")
    kvorum_server.fail_request("too-many-requests")
    with fails("etcdserver: too many requests"):
        kvorum_server.put("a", "b")
    kvorum_server.close()
    assert has_ended(kvorum_server.pid)
    with fails("the cluster has probably stopped"):
        kvorum_server.members()


def test_a_failed_start_says_why(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    with fails("no-such-flag") as error:
        kvorum.start_cluster(member_flags=["--no-such-flag"], root_password=PASSWORD)
    assert PASSWORD not in str(error.getrepr(funcargs=True))
    with fails(f"{tmp_path}/etcd"):
        kvorum.start_server(program=f"{tmp_path}/etcd")
    monkeypatch.setenv("KVORUM", f"{tmp_path}/kvorum")
    with fails("set $KVORUM"):
        kvorum.start_server()


def test_a_schedule_returns_its_report_or_fails(kvorum_server: Cluster) -> None:
    assert kvorum_server.schedule("at 0s: heal", format="svg").startswith("<svg")
    with fails("writes were unavailable") as error:
        kvorum_server.schedule("at 0s: pause m1; after 300ms: resume m1", max_unavailable="100ms")
    assert json.loads(error.value.report or "")["has_passed"] is False
    assert "<html" in kvorum_server.report("html")


def test_calls_time_out(kvorum_server: Cluster) -> None:
    kvorum_server.timeout = 1
    with fails("kvorum etcdctl watch has not exited after 1 s"):
        kvorum_server.etcdctl("watch", "a")
    with fails("POST /schedule?format=json has no answer after 0.1 s"):
        kvorum_server.schedule("end at 1m", timeout=0.1)
    kvorum_server.timeout = 0.1
    os.kill(kvorum_server.pid, signal.SIGSTOP)
    with fails("POST /heal has no answer after 0.1 s"):
        kvorum_server.heal()
    with fails("POST /faults-without-effect has no answer"):
        kvorum_server.close()
    assert has_ended(kvorum_server.pid)


def test_a_start_times_out_and_a_long_log_does_not_block(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    binary, script = kvorum.find_binary(), tmp_path / "kvorum"
    monkeypatch.setenv("KVORUM", str(script))
    script.write_text("#!/bin/sh\nexec sleep 600\n")
    script.chmod(0o755)
    with fails("not ready after 0.1 s"):
        kvorum.start_server(timeout=0.1)
    script.write_text(f"#!/bin/sh\nprintf '%1000000s' '' >&2\nexec '{binary}' \"$@\"\n")
    with kvorum.start_server(log_level="info") as server:
        wait_until(lambda: "info" in server.log().lower())
        assert len(server.log().encode()) == 1 << 16


def test_a_program_attaches_to_the_cluster_of_run() -> None:
    with fails("kvorum run"):
        kvorum.attach_cluster()
    program = (
        "import kvorum; c = kvorum.attach_cluster(); c.put('a', 'b'); c.start(); assert c.get('a') == 'b'"
    )
    run = ["run", "--members=1", "--tls", "--start=request", "--schedule=at 0s: heal", "--"]
    subprocess.run(
        [kvorum.find_binary(), *run, sys.executable, "-c", program], check=True, timeout=PATIENCE_SECS
    )


@pytest.mark.kvorum(root_password="secret")
def test_the_option_attach_takes_the_endpoints_of_run(
    kvorum_server: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    with kvorum.start_server(attach=True) as alone:
        assert alone.pid != kvorum_server.pid
    monkeypatch.setenv("KVORUM_TEST_CLUSTER", kvorum_server.control)
    monkeypatch.setenv("KVORUM_TEST_ENDPOINTS", "http://a,http://b")
    monkeypatch.setenv("ETCDCTL_USER", "root:secret")
    with kvorum.start_cluster(attach=True, errors="etcd") as attached:
        attached.put("key", "value")
        assert (attached.pid, attached.endpoints) == (kvorum_server.pid, ["http://a", "http://b"])
    assert kvorum_server.leader()


def test_a_killed_test_leaves_no_process_and_no_file(tmp_path: Path) -> None:
    program = "import kvorum; c = kvorum.start_server(tls=True); print(c.pid, c.cacert, flush=True); input()"
    with subprocess.Popen(
        [sys.executable, "-c", program],
        env={**os.environ, "TMPDIR": str(tmp_path)},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as test:
        assert test.stdout
        pid, cacert = test.stdout.readline().strip().split(" ", 1)
        assert Path(cacert).exists() and not has_ended(int(pid))
        test.kill()
    wait_until(
        lambda: has_ended(int(pid)) and not Path(cacert).parent.exists() and not any(tmp_path.iterdir())
    )
