"""Tests of the fixture `kvorum_kubernetes`. `just test-envtest` runs them."""

import os
import subprocess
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
