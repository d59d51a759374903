"""A control plane of `kvorum kubernetes`, which `kvorum state` resets."""

from __future__ import annotations

import os
import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, TypedDict

from ._cluster import Cluster, _options
from ._process import Process, find_binary

if TYPE_CHECKING:
    from typing_extensions import Self, Unpack

__tracebackhide__ = True

# Longer than kvorum waits for a program of Kubernetes, so that its own error arrives first.
TIMEOUT_SECS = 300.0
# The start gets this much more if it may have to download Kubernetes.
DOWNLOAD_SECS = 1800.0


class KubernetesOptions(TypedDict, total=False):
    """The flags of `kvorum kubernetes`, and the timeout in seconds for the start and for each call."""

    kubernetes_version: str
    apply: str | os.PathLike[str] | Sequence[str | os.PathLike[str]]
    controllers: bool
    nodes: int
    members: int
    webhook: str | Sequence[str]
    service_account: str
    tls: bool
    api_server_flags: str | Sequence[str]
    log_dir: str | os.PathLike[str]
    timeout: float


def start_kubernetes(**options: Unpack[KubernetesOptions]) -> Kubernetes:
    """Starts a control plane and saves its objects. It ends with `close`, `with`, or this process."""
    may_download = options.get("kubernetes_version") or os.environ.get("KVORUM_KUBERNETES_VERSION")
    start_timeout = options.get("timeout", TIMEOUT_SECS + (DOWNLOAD_SECS if may_download else 0))
    binary, timeout = find_binary(), options.pop("timeout", TIMEOUT_SECS)
    values = dict(options)
    for name in ("apply", "webhook"):
        if isinstance(items := values.get(name), (list, tuple)):
            values[name] = ",".join(map(os.fspath, items))
    flags = [f"--{option}" for option in _options(values)]
    process = Process(binary, ["kubernetes", "--write-out=json", *flags], start_timeout)
    plane = Kubernetes(process, binary, timeout)
    try:
        plane.save()
    except BaseException:
        plane.close()
        raise
    return plane


class Kubernetes:
    """A running control plane. Each failure is a KvorumError."""

    def __init__(self, process: Process, binary: str, timeout: float) -> None:
        variables = process.ready["variables"]
        self.kubeconfig: str = variables["KUBECONFIG"]
        """The path of a kubeconfig. It has all rights, or those of `service_account`."""
        self.admin_kubeconfig: str = variables.get("KVORUM_ADMIN_KUBECONFIG", self.kubeconfig)
        """The path of one that always has all rights."""
        self.store = Cluster(process.ready["store"], binary, None, timeout, process)
        """Its store, for faults such as `store.kill("leader")`."""
        self._process, self._variables, self._settle = process, variables, process.ready["settle"]
        self._state = Path(self.kubeconfig).with_name("saved.state")
        self._files: dict[Path, bytes] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @property
    def env(self) -> dict[str, str]:
        """The environment for a process that must use this control plane, and no other cluster."""
        return {name: value for name, value in {**os.environ, **self._variables}.items() if value is not None}

    def save(self) -> None:
        """Waits until no object changes. `reset` then returns to these objects."""
        self.store.save_state(self._state, f"--settle={self._settle['save']}")
        paths = [Path(self.kubeconfig), Path(self.admin_kubeconfig)]
        if certificates := self._variables.get("KVORUM_WEBHOOK_CERT_DIR"):
            paths.extend(Path(certificates).iterdir())
        self._files = {path: path.read_bytes() for path in paths}

    def reset(self) -> None:
        """Ends all faults, and puts the saved objects, kubeconfigs and webhook certificates back."""
        self.store.quiet()
        self.store.reset_state(self._state, f"--settle={self._settle['reset']}")
        for path, content in self._files.items():
            path.write_bytes(content)
        # kubectl would remember the CRDs that are gone.
        shutil.rmtree(self._variables["KUBECACHEDIR"], ignore_errors=True)

    def close(self) -> None:
        """Ends the control plane, and writes kvorum's warnings to standard error."""
        self.store.close()
