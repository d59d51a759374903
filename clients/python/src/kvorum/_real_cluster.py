"""Keeps the code in this process and its children away from the developer's real Kubernetes cluster."""

from __future__ import annotations

import os
import re
import sys
import uuid
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from ._process import KvorumError

# A kubeconfig whose server cannot exist. After a missing file, some clients would read ~/.kube/config.
NO_CLUSTER = """
apiVersion: v1
kind: Config
current-context: none
contexts: [{name: none, context: {cluster: none, user: none}}]
clusters: [{name: none, cluster: {server: "http://kvorum-hides-your-cluster.invalid"}}]
users: [{name: none, user: {token: none}}]
"""
# KUBECONFIG if that cannot be written. The first file exists. The second stops those that skip it.
UNREADABLE = "/dev/null:/dev/null/kvorum-hides-your-cluster"
# Other names for KUBECONFIG. Without them, a program could fall back to ~/.kube/config too.
ALIASES = ("KUBE_CONFIG", "KUBE_CONFIG_PATH")
# The beginnings of the variables that select a cluster without KUBECONFIG.
OF_OTHER_CLUSTERS = (
    "KUBERNETES_SERVICE_HOST",
    "KUBERNETES_SERVICE_PORT",
    "KUBERNETES_PORT",
    "KUBERNETES_MASTER",
    "KUBERNETES_AUTH_",
    "KUBERNETES_CERTS_",
    "HELM_KUBE",
    "K8S_AUTH_",
    "KUBE_HOST",
    "KUBE_CTX",
    "KUBE_CONFIG",
    "KUBE_CLIENT_",
    "KUBE_CLUSTER_CA_",
    "KUBE_INSECURE",
    "KUBE_IN_CLUSTER_CONFIG",
    "KUBE_LOAD_CONFIG_FILE",
    "KUBE_PASSWORD",
    "KUBE_PROXY_URL",
    "KUBE_TLS_SERVER_NAME",
    "KUBE_TOKEN",
    "KUBE_USER",
)
# These packages read KUBECONFIG only when they are imported.
CLIENTS = ("kubernetes", "kubernetes.aio", "kubernetes_asyncio")
SERVER = re.compile(r"""\bserver["']?\s*:\s*["']?(https://[^\s"',}]+)""")

Address = tuple[str, str]


class _State:
    is_hidden = False
    real_servers: frozenset[Address] = frozenset()
    # Those of the control planes that run.
    kubeconfigs: tuple[str, ...] = ()


def hide() -> None:
    """Lets clients find no real cluster for the rest of this process."""
    if _State.is_hidden:
        return
    _State.is_hidden = True
    kubeconfig = os.environ.get("KUBECONFIG", "")
    files = [os.path.expanduser("~/.kube/config")]
    is_inside_plane = os.path.dirname(kubeconfig) == os.environ.get("KVORUM_KUBERNETES_DIRECTORY")
    if is_inside_plane:
        _State.kubeconfigs = (kubeconfig,)
    else:
        files += kubeconfig.split(os.pathsep)
    servers = {server for file in files for server in _servers_in(file)}
    if host := os.environ.get("KUBERNETES_SERVICE_HOST"):
        servers |= {_address(host, os.environ.get("KUBERNETES_SERVICE_PORT") or 443)}
    _State.real_servers = frozenset(servers)
    if servers:
        # A module may have created a client when it was imported.
        sys.addaudithook(_refuse_real_servers)
    for name in list(os.environ):
        if name.startswith(OF_OTHER_CLUSTERS) and name not in ALIASES:
            del os.environ[name]
    _direct()


def add_plane(kubeconfig: str) -> None:
    """Lets clients find this control plane, while it is the only one."""
    hide()
    # With --secure-port, it can have the address of a cluster that does not run.
    _State.real_servers -= _servers_in(kubeconfig)
    _State.kubeconfigs += (kubeconfig,)
    _direct()


def remove_plane(kubeconfig: str) -> None:
    _State.kubeconfigs = tuple(one for one in _State.kubeconfigs if one != kubeconfig)
    _direct()


def direct_imported_clients(kubeconfig: str) -> None:
    for client in CLIENTS:
        for name in (f"{client}.config", f"{client}.config.kube_config"):
            if module := sys.modules.get(name):
                vars(module)["KUBE_CONFIG_DEFAULT_LOCATION"] = kubeconfig
        # It has the address and the rights of the kubeconfig that was loaded last.
        if module := sys.modules.get(f"{client}.client.configuration"):
            module.Configuration._default = None


def _direct() -> None:
    kubeconfig = _State.kubeconfigs[0] if len(_State.kubeconfigs) == 1 else _write_no_cluster()
    os.environ["KUBECONFIG"] = kubeconfig
    for name in ALIASES:
        if name in os.environ:
            os.environ[name] = kubeconfig
    direct_imported_clients(kubeconfig)


def _write_no_cluster() -> str:
    """Returns the path of NO_CLUSTER. It is in the cache, because a child process can outlive this one."""
    try:
        directory = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "kvorum").absolute()
        directory.mkdir(parents=True, exist_ok=True)
        # Other tests may read the file at this time.
        draft = directory / f"no-cluster.{uuid.uuid4()}"
        draft.write_text(NO_CLUSTER)
        draft.chmod(0o444)
        return str(draft.replace(directory / "no-cluster.kubeconfig"))
    except (OSError, RuntimeError):
        return UNREADABLE


def _servers_in(file: str) -> set[Address]:
    # No client can use a file or a URL that is broken.
    with suppress(OSError, ValueError):
        urls = map(urlsplit, SERVER.findall(Path(file).read_text(errors="replace")))
        return {_address(url.hostname, url.port or 443) for url in urls}
    return set()


def _address(host: object, port: object) -> Address:
    """One form for all that `getaddrinfo` accepts. anyio, for example, passes the host as bytes."""
    host, port = (
        part.decode(errors="replace") if isinstance(part, (bytes, bytearray)) else part
        for part in (host, port)
    )
    return str(host).lower().rstrip("."), "443" if port == "https" else str(port)


def _refuse_real_servers(event: str, arguments: tuple[Any, ...]) -> None:
    if event == "socket.getaddrinfo":
        address = _address(*arguments[:2])
    elif event == "socket.connect" and isinstance(arguments[1], tuple) and len(arguments[1]) >= 2:
        address = _address(*arguments[1][:2])
    else:
        return
    if address in _State.real_servers:
        raise KvorumError(
            f"{address[0]}:{address[1]} is your real Kubernetes cluster, which a test must not reach; "
            "create the client after the control plane has started, and not when a module is imported"
        )
