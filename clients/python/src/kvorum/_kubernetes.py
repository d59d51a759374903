"""A control plane of `kvorum kubernetes`."""

from __future__ import annotations

import json
import os
import sys
import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, ClassVar, TypedDict
from urllib.parse import urlencode

from . import _real_cluster
from ._cluster import Cluster, _options
from ._process import KvorumError, Process, find_binary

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
    """Starts a control plane and saves its objects. It ends with `close`, `with`, or this process.

    From then on, this process cannot connect directly to your real cluster, but its child processes can.
    KUBECONFIG names the control plane while it is the only one, and otherwise no cluster.
    """
    may_download = options.get("kubernetes_version") or os.environ.get("KVORUM_KUBERNETES_VERSION")
    start_timeout = options.get("timeout", TIMEOUT_SECS + (DOWNLOAD_SECS if may_download else 0))
    binary, timeout = find_binary(), options.pop("timeout", TIMEOUT_SECS)
    values = dict(options)
    for name in ("apply", "webhook"):
        if isinstance(items := values.get(name), (list, tuple)):
            values[name] = ",".join(map(os.fspath, items))
    flags = [f"--{option}" for option in _options(values)]
    return Kubernetes(binary, flags, start_timeout, timeout)


class Kubernetes:
    """A running control plane. Each failure is a KvorumError."""

    kubeconfig: str
    """The path of a kubeconfig. It has all rights, or those of `service_account`."""
    admin_kubeconfig: str
    """The path of one that always has all rights."""
    store: Cluster
    """Its store, for faults such as `store.kill("leader")`."""
    _open: ClassVar[list[Kubernetes]] = []

    def __init__(self, binary: str, flags: Sequence[str], start_timeout: float, timeout: float) -> None:
        self._binary, self._flags, self._directory = binary, flags, os.getcwd()
        self._start_timeout, self._timeout = start_timeout, timeout
        self._has_own_save = False
        # That of the fixture kvorum_kubernetes is idle during the tests without this fixture.
        self._is_idle = False
        self._after_restart: Callable[[], None] = lambda: None
        self._start()

    def _start(self) -> None:
        _real_cluster.hide()
        arguments = ["kubernetes", "--write-out=json", *self._flags]
        self._process = Process(self._binary, arguments, self._start_timeout, self._directory)
        self._variables = self._process.ready["variables"]
        self.kubeconfig = self._variables["KUBECONFIG"]
        self.admin_kubeconfig = self._variables.get("KVORUM_ADMIN_KUBECONFIG", self.kubeconfig)
        self.store = Cluster(self._process.ready["store"], self._binary, None, self._timeout, self._process)
        _real_cluster.add_plane(self.kubeconfig)
        try:
            self.store._request("POST", "/kubernetes/save")
        except BaseException:
            self.close()
            raise
        self._began = time.time()
        Kubernetes._open.append(self)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, error_type: object, error: object, *_: object) -> None:
        if error_type:
            self.store.allow_faults_without_effect()
        # pytest's failures and skips are no Exception.
        if isinstance(error, Exception) or type(error).__name__ == "Failed":
            sys.stderr.write(self.describe_failure())
        self.close()

    @property
    def env(self) -> dict[str, str]:
        """The environment for a process that must use this control plane, and no other cluster."""
        return {name: value for name, value in {**os.environ, **self._variables}.items() if value is not None}

    def save(self) -> None:
        """Waits until no object changes. `reset` then returns to these objects."""
        self.store._request("POST", "/kubernetes/save")
        self._has_own_save = True

    def reset(self) -> None:
        """Ends all faults, and puts the saved objects, kubeconfigs and webhook certificates back.

        After an action that cannot be undone, such as `advance_clock`, it starts a new control plane, which
        has other kubeconfigs and another `store`. At its end, it fails if a fault has had no effect.
        """
        failure = self.store._take_failure()
        if action := json.loads(self.store._request("POST", "/kubernetes/reset"))["permanent_action"]:
            if self._has_own_save:
                raise KvorumError(
                    f"a reset cannot undo `{action}`, and a new control plane would lack the objects of "
                    "`save`; give the test with that action a control plane of its own"
                )
            self.close()
            self._start()
            self._after_restart()
        self._began = time.time()
        if failure:
            raise failure

    def describe_failure(self, name: str = "the test") -> str:
        """Returns the writes since the last reset, with a command that opens the cluster as it was after each.

        It ends all faults, and saves the cluster in a file. pytest calls it for each test that fails.
        """
        return self._describe_failure(name, self._began)

    def _describe_failure(self, name: str, began: float) -> str:
        query = urlencode({"name": name, "began": int(began * 1e6)})
        try:
            return str(json.loads(self.store._request("POST", f"/kubernetes/failure?{query}"))["text"])
        except KvorumError as error:
            # It must not replace the error of the test.
            return f"kvorum: cannot show the writes during {name}: {error}\n"

    def close(self) -> None:
        """Ends the control plane, and writes kvorum's warnings to standard error."""
        Kubernetes._open = [plane for plane in Kubernetes._open if plane is not self]
        _real_cluster.remove_plane(self.kubeconfig)
        self.store.close()
