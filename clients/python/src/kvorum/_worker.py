"""The control plane that the tests of one pytest process share."""

from __future__ import annotations

import os
import sys
from copy import deepcopy
from pathlib import Path

import pytest

from ._kubernetes import Kubernetes, KubernetesOptions, start_kubernetes
from ._process import KvorumError
from ._real_cluster import direct_imported_clients

__tracebackhide__ = True


class Worker:
    def __init__(self) -> None:
        self._plane: Kubernetes | None = None
        self._options: KubernetesOptions = {}

    def clean_plane(self, options: KubernetesOptions) -> Kubernetes:
        """Resets the control plane of the last test, or starts one if that had other options."""
        if paths := options.get("apply"):
            # Each test can have another working directory.
            paths = [paths] if isinstance(paths, (str, os.PathLike)) else paths
            paths = [os.path.abspath(path) if os.path.exists(path) else path for path in paths]
            options = {**options, "apply": paths}
        if self._plane and options == self._options:
            try:
                self._plane.reset()
            except KvorumError as error:
                sys.stderr.write(f"kvorum: warning: Kubernetes restarts without saved objects: {error}\n")
            else:
                return self._plane
        self.close()
        self._options = deepcopy(options)
        if logs := options.get("log_dir"):
            options = {**options, "log_dir": Path(logs, os.environ.get("PYTEST_XDIST_WORKER", ""))}
        self._plane = start_kubernetes(**options)
        return self._plane

    def close(self) -> None:
        plane, self._plane = self._plane, None
        if plane:
            plane.close()


def direct_clients(plane: Kubernetes, patch: pytest.MonkeyPatch) -> None:
    """Lets the clients in this process and its children use this control plane."""
    for name, value in plane._variables.items():
        if value is None:
            patch.delenv(name, raising=False)
        elif name == "PATH":
            # The rest is the PATH of the test that has started the control plane.
            patch.setenv(name, value.split(os.pathsep)[0], prepend=os.pathsep)
        else:
            patch.setenv(name, value)
    direct_imported_clients(plane.kubeconfig)
