"""Finds and runs the binary. No error has a whole command line, because that can contain a password."""

from __future__ import annotations

import json
import os
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import cache
from importlib import metadata
from pathlib import Path
from typing import Any

# pytest would print the arguments of these functions, which can be passwords.
__tracebackhide__ = True

# Only so much of the end of a log is read.
LOG_BYTES_MAX = 1 << 16
# The longest line that a cluster can write when it is ready.
READY_BYTES_MAX = 1 << 20


class KvorumError(Exception):
    """A start, an action or a command has failed or timed out. The text includes that of the server."""

    report: str | None = None
    """The report of a schedule that has failed."""


def find_binary() -> str:
    """Returns the binary in $KVORUM, or else the one that the wheel has installed, or else that in $PATH."""
    found = os.environ.get("KVORUM") or _installed() or shutil.which("kvorum")
    if not found:
        raise KvorumError(
            "there is no kvorum binary: install the wheel for this platform, put kvorum in $PATH, "
            "or set $KVORUM to its path"
        )
    return found


@cache
def _installed() -> str | None:
    paths = []
    # The installer has recorded the path. It need not be in $PATH.
    with suppress(metadata.PackageNotFoundError):
        paths = [str(file.locate()) for file in metadata.files("kvorum") or [] if file.name == "kvorum"]
    # `pip install --target` moves the binary after it has recorded it.
    paths.append(str(Path(__file__).parent.parent / "bin/kvorum"))
    return next((os.path.realpath(path) for path in paths if os.path.isfile(path)), None)


def _cannot_run(binary: str, error: OSError) -> KvorumError:
    return KvorumError(f"cannot run {binary}: {error.strerror}; set $KVORUM to the path of a kvorum binary")


def run(
    binary: str, arguments: Sequence[str], variables: Mapping[str, str], stdin: str, timeout: float
) -> str:
    """Runs a command with only these ETCDCTL_* variables, and returns its standard output."""
    # A flag can have a password.
    name = " ".join(["kvorum", *(word for word in arguments[:2] if not word.startswith("-"))])
    inherited = {key: value for key, value in os.environ.items() if not key.startswith("ETCDCTL_")}
    try:
        done = subprocess.run(
            [binary, *arguments],
            env={**inherited, **variables},
            input=stdin.encode(),
            capture_output=True,
            timeout=timeout,
            check=False,
        )
    except subprocess.TimeoutExpired:
        raise KvorumError(f"{name} has not exited after {timeout} s; raise the timeout") from None
    except OSError as error:
        raise _cannot_run(binary, error) from None
    differs = name == "kvorum state diff" and done.returncode == 1 and done.stdout
    if done.returncode != 0 and not differs:
        reason = done.stderr.decode(errors="replace").strip()
        raise KvorumError(f"{name} has failed with exit code {done.returncode}: {reason}")
    return done.stdout.decode(errors="replace")


class Process:
    """A cluster or a control plane that is ready. It ends and removes its files when this process ends."""

    def __init__(
        self, binary: str, arguments: Sequence[str], timeout: float, directory: str | None = None
    ) -> None:
        self._taken_bytes = 0
        # Unlike a pipe, a file needs no reader. It has no name, so it cannot stay behind.
        self._log = tempfile.TemporaryFile()  # noqa: SIM115
        # Unlike a pipe, a socket has a timeout.
        ours, theirs = socket.socketpair()
        with ours, ours.makefile("rb") as output:
            try:
                with theirs:
                    self._child = subprocess.Popen(
                        [binary, *arguments],
                        cwd=directory,
                        stdin=subprocess.DEVNULL,
                        stdout=theirs.fileno(),
                        stderr=self._log,
                    )
            except OSError as error:
                self._log.close()
                raise _cannot_run(binary, error) from None
            try:
                ours.settimeout(timeout)
                self.ready: dict[str, Any] = json.loads(output.readline(READY_BYTES_MAX))
            except TimeoutError:
                log = self.end(0)
                raise KvorumError(
                    f"the cluster is not ready after {timeout} s; raise the timeout\n{log}".strip()
                ) from None
            except ValueError:
                reason = self.end(timeout).strip() or f"{binary} gives no reason; check that it is kvorum"
                raise KvorumError(f"the cluster has not started: {reason}") from None
            except BaseException:
                self.end(0)
                raise

    def log(self) -> str:
        """Returns the end of the standard error."""
        return self._read(0)[0]

    def take_log(self) -> str:
        """Like `log`, without what an earlier call has returned."""
        text, self._taken_bytes = self._read(self._taken_bytes)
        return text

    def _read(self, start: int) -> tuple[str, int]:
        if self._log.closed:
            return "", start
        descriptor = self._log.fileno()
        start = max(start, os.fstat(descriptor).st_size - LOG_BYTES_MAX)
        data = os.pread(descriptor, LOG_BYTES_MAX, start)
        return data.decode(errors="replace"), start + len(data)

    def end(self, timeout: float) -> str:
        """Sends a SIGTERM, and after the timeout a SIGKILL. Returns the rest of the log."""
        self._child.terminate()
        try:
            self._child.wait(timeout)
        except subprocess.TimeoutExpired:
            self._child.kill()
            self._child.wait()
        with self._log:
            return self.take_log()
