"""Tests of the fixture `kvorum_kubernetes`. `just test-envtest` runs them."""

import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from kvorum import Kubernetes, KubernetesOptions

PAGE = "<>" * 30_000
"""With this, an object is too large for a plain `kubectl apply`."""
PIDS: list[int] = []


def kubectl(words: str) -> str:
    return subprocess.run(["kubectl", *words.split()], stdout=subprocess.PIPE, text=True, check=True).stdout


@pytest.fixture(scope="session")
def kvorum_kubernetes_options(tmp_path_factory: pytest.TempPathFactory) -> KubernetesOptions:
    file = tmp_path_factory.mktemp("two words") / "large.yaml"
    file.write_text(f"apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: large}}\ndata: {{page: '{PAGE}'}}")
    return {"apply": [file], "tls": True, "webhook": ["shop/a", "shop/b"]}


@pytest.mark.kvorum_kubernetes(members=3, service_account="default/default")
@pytest.mark.parametrize("_", [1, 2])
def test_nothing_is_left_of_the_last_test(
    kvorum_kubernetes: Kubernetes, monkeypatch: pytest.MonkeyPatch, _: int
) -> None:
    monkeypatch.undo()
    assert os.environ["KUBECONFIG"] == kvorum_kubernetes.kubeconfig
    assert "system:serviceaccount:default:default" in kubectl("auth whoami")
    monkeypatch.setenv("KUBECONFIG", kvorum_kubernetes.admin_kubeconfig)
    store, key = kvorum_kubernetes.store, Path(os.environ["KVORUM_WEBHOOK_CERT_DIR"], "tls.key")
    PIDS.append(store.pid)
    assert store.pid == PIDS[0]
    assert [member["state"] for member in store.members()] == ["running"] * 3
    assert kubectl("get configmap large -o jsonpath={.data.page}") == PAGE
    assert "PRIVATE KEY" in key.read_text()

    kubectl("delete configmap large")
    kubectl("config set-context --current --namespace=other")
    key.write_text("replaced")
    store.kill("leader")


@pytest.mark.kvorum_kubernetes(members=3, service_account="default/default")
def test_a_permanent_action_gives_the_next_test_a_new_control_plane(kvorum_kubernetes: Kubernetes) -> None:
    kvorum_kubernetes.store.remove_member("m3")
    kvorum_kubernetes.reset()
    assert [member["state"] for member in kvorum_kubernetes.store.members()] == ["running"] * 3
    assert os.environ["KUBECONFIG"] == os.environ["KUBE_CONFIG_PATH"] == kvorum_kubernetes.kubeconfig


CLIENT_OF_IMPORT = """
import os, socket, pytest, kvorum

PORT = int(os.environ["PORT"])

@pytest.fixture(scope="session")
def early():
    assert "KUBERNETES_SERVICE_HOST" not in os.environ
    for name in ["KUBECONFIG", "KUBE_CONFIG"]:
        with open(os.environ[name]) as file:
            assert "kvorum-hides-your-cluster.invalid" in file.read()
    for host in ["localhost", "127.0.0.1", b"localhost", "LocalHost."]:
        for port in [PORT, str(PORT), str(PORT).encode()]:
            with pytest.raises(kvorum.KvorumError, match="your real Kubernetes cluster"):
                socket.getaddrinfo(host, port)
    for host in ["127.0.0.1", b"127.0.0.1"]:
        with socket.socket() as client, pytest.raises(kvorum.KvorumError, match="your real"):
            client.connect((host, PORT))
    pytest.exit("all is hidden", 0)

def test_with_plane(early, kvorum_kubernetes):
    pass

def test_lacks_the_fixture(early):
    pass
"""
OF_REAL_CLUSTER = """
import os, socket

def test_real():
    socket.create_connection(("localhost", int(os.environ["PORT"]))).close()
    assert os.environ["KUBECONFIG"] == "real"
"""


@pytest.mark.parametrize(
    ("test", "result"),
    [
        ("test_it.py::test_with_plane", "all is hidden"),
        ("test_it.py::test_lacks_the_fixture", "all is hidden"),
        ("-klacks", "all is hidden"),
        ("test_real.py", "1 passed"),
    ],
)
def test_only_a_session_with_a_control_plane_loses_the_real_cluster(
    tmp_path: Path, test: str, result: str
) -> None:
    (tmp_path / "test_it.py").write_text(CLIENT_OF_IMPORT)
    (tmp_path / "test_real.py").write_text(OF_REAL_CLUSTER)
    with socket.create_server(("127.0.0.1", 0)) as real:
        port = str(real.getsockname()[1])
        (tmp_path / "real").write_text(f"clusters:\n- cluster:\n    server: https://localhost:{port}\n")
        pod = {"KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": port}
        variables = {**os.environ, **pod, "KUBECONFIG": "real", "KUBE_CONFIG": "real", "PORT": port}
        command = [sys.executable, "-m", "pytest", test]
        assert result in subprocess.check_output(command, cwd=tmp_path, env=variables, text=True)


@pytest.fixture
def no_scheduler(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assets = Path(os.environ["TEST_ASSET_KUBE_APISERVER"]).parent
    for name in ["kube-apiserver", "kube-controller-manager", "kubectl"]:
        (tmp_path / name).symlink_to(assets / name)
    monkeypatch.delenv("TEST_ASSET_KUBE_APISERVER")
    monkeypatch.setenv("KUBEBUILDER_ASSETS", str(tmp_path))
    monkeypatch.setenv("PATH", str(tmp_path))


@pytest.mark.kvorum_kubernetes(nodes=1)
def test_other_options_get_a_new_control_plane_whose_nodes_need_no_scheduler(
    no_scheduler: None, kvorum_kubernetes: Kubernetes
) -> None:
    assert "kube-scheduler is missing" in kvorum_kubernetes.store.log()
    kubectl("run web --image=none")
    kubectl("wait --for=condition=Ready pod/web --timeout=2m")
