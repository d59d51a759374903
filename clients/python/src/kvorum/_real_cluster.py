"""Keeps the code in this process and its children away from the developer's real Kubernetes cluster."""

from __future__ import annotations

import os
import re
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from ._process import KvorumError

# Nobody can read or create this file, and errors show its name.
NO_KUBECONFIG = "/dev/null/kvorum-hides-your-cluster/use-the-kubeconfig-of-the-test"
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

Address = tuple[str, int]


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
        servers |= {(host, int(os.environ.get("KUBERNETES_SERVICE_PORT") or 443))}
    _State.real_servers = frozenset(servers)
    if servers:
        # A module may have created a client when it was imported.
        sys.addaudithook(_refuse_real_servers)
    for name in [name for name in os.environ if name.startswith(OF_OTHER_CLUSTERS)]:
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
    kubeconfig = _State.kubeconfigs[0] if len(_State.kubeconfigs) == 1 else NO_KUBECONFIG
    os.environ["KUBECONFIG"] = kubeconfig
    direct_imported_clients(kubeconfig)


def _servers_in(file: str) -> set[Address]:
    # No client can use a file or a URL that is broken.
    with suppress(OSError, ValueError):
        urls = map(urlsplit, SERVER.findall(Path(file).read_text(errors="replace")))
        return {(url.hostname or "", url.port or 443) for url in urls}
    return set()


def _refuse_real_servers(event: str, arguments: tuple[Any, ...]) -> None:
    if event == "socket.getaddrinfo":
        address = arguments[:2]
    elif event == "socket.connect" and isinstance(arguments[1], tuple):
        address = arguments[1][:2]
    else:
        return
    if address in _State.real_servers:
        raise KvorumError(
            f"{address[0]}:{address[1]} is your real Kubernetes cluster, which a test must not reach; "
            "create the client after the control plane has started, and not when a module is imported"
        )
