#!/usr/bin/env python3
"""Runs the commands of the guides in a terminal of 80 columns, and compares their output with the pages.

    tests/manual.py KVORUM [--update] [PAGE...]

With --update, it writes the outputs and the pictures into the manual instead. A comment in a page says what to do:

    <!-- file NAME -->        saves the next code block
    <!-- run CODE | FILTER -->  runs the next block, which must exit with CODE. In a `console` block, the lines
                              after each `$ command` are its output, after the shell command FILTER. Both are optional
    <!-- picture FILE -->     the last output, in colour, is this picture
    <!-- start -->            starts the server of the next block, as in another terminal; <!-- stop --> ends it
    <!-- mirror -->           serves the programs of Kubernetes in PATH for --kubernetes-version, with an empty cache
    <!-- hidden COMMAND -->   runs a command that the reader does by hand, or has done before
    <!-- update COMMAND -->   the same, only with --update

Numbers in an output may differ. Each page gets an empty directory, and a network of its own, which needs root.
"""

from __future__ import annotations

import argparse
import contextlib
import functools
import hashlib
import html
import json
import os
import pty
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import tty
from concurrent.futures import ThreadPoolExecutor
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
COLUMNS = 80
PAGES_AT_A_TIME = 2
COMMAND_SECS_MAX = 600
PACKAGES = ["pytest==9.2.0", "pytest-xdist==3.9.0", "etcd3gw==2.8.0", "kopf==1.45.2", "kubernetes==37.0.3"]
# A page has no network, so it uses the dependencies that `just build-operator` has compiled.
CARGO = {
    "CARGO_NET_OFFLINE": "true",
    "CARGO_PROFILE_DEV_DEBUG": "false",
    "CARGO_TARGET_DIR": str(ROOT / "target/operator"),
}
KUBERNETES = ["kube-apiserver", "kubectl", "kube-controller-manager", "kube-scheduler"]
STEP = re.compile(
    r"^<!-- (?:(file|run|start)\b ?(.*?) ?-->\n```(\w*)\n((?s:.*?))^```|(picture|stop|mirror|hidden|update)\b ?(.*?) ?-->)$",
    re.MULTILINE,
)
# A line of progress that was erased.
ERASED = re.compile(r"[^\n]*\r\x1b\[K")
# Rust's tests colour their results in any terminal, which would hide them from a filter.
RUST_TEST_COLOUR = re.compile(r"\x1b\[3\dm(\w+)\x1b\(B\x1b\[m")
COLOUR = re.compile(r"\x1b\[1;(\d+)m(.*?)\x1b\[0m")
COLOURS = {"31": "#ff7b72", "32": "#56d364", "33": "#e3b341"}


def in_terminal(command: str) -> tuple[int, str]:
    """Returns the exit code, and what stays on the screen."""
    screen, device = pty.openpty()
    tty.setraw(device)
    subprocess.run(["stty", "cols", str(COLUMNS)], stdin=device, check=True)
    words = ["timeout", str(COMMAND_SECS_MAX), "bash", "-ec", command]
    process = subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=device, stderr=device)
    os.close(device)
    output = b""
    # The read fails when the last process has closed the terminal.
    with contextlib.suppress(OSError):
        while part := os.read(screen, 1 << 16):
            output += part
    os.close(screen)
    return process.wait(), ERASED.sub("", RUST_TEST_COLOUR.sub(r"\1", output.decode()))


def plain(text: str) -> str:
    return re.sub(r"\x1b\[[\d;]*m", "", text)


def words(text: str) -> list[str]:
    """What must be the same in each run. Of the numbers, only values such as "2" and 1/1 are."""
    # A random fault has a count only if it is above 1, and pytest adds minutes to a long time.
    text = re.sub(r" count=\d+| \(\d+:\d+:\d+\)|\\\n", "", plain(text))
    return re.sub(r'("\d+"|\d+/\d+)|\b[\da-f]{8,}\b|\d+(\.\d+)?(st|nd|rd|th)?', r"\1#", text).split()


def picture(text: str) -> str:
    """The text as a terminal shows it."""
    lines = text.splitlines()
    coloured = (
        COLOUR.sub(
            lambda m: f'<tspan fill="{COLOURS[m[1]]}" font-weight="bold">{m[2]}</tspan>',
            html.escape(line).replace(" ", "\xa0"),
        )
        for line in lines
    )
    rows = "".join(f'<text x="14" y="{26 + 18 * at}">{line}</text>\n' for at, line in enumerate(coloured))
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{28 + COLUMNS * 8}" height="{22 + 18 * len(lines)}" fill="#e6edf3" '
        'font-family="Menlo, Consolas, DejaVu Sans Mono, monospace" font-size="13" >\n'
        f'<rect width="100%" height="100%" rx="6" fill="#0d1117"/>\n{rows}</svg>\n'
    )


class QuietHandler(SimpleHTTPRequestHandler):
    def log_message(self, *_: object, **__: object) -> None:
        pass


def start_mirror() -> None:
    """Serves the installed programs as Kubernetes' release site would, until this process ends."""
    # The first kubectl in PATH may have another version than the servers.
    installed = Path(shutil.which("kube-apiserver") or sys.exit("there is no kube-apiserver in PATH")).parent
    version = json.loads(
        subprocess.check_output([installed / "kubectl", "version", "--client", "--output=json"])
    )
    release, platform = version["clientVersion"]["gitVersion"], version["clientVersion"]["platform"]
    site = Path(tempfile.mkdtemp(prefix=".mirror", dir=".")).resolve()
    programs = site / "release" / release / "bin" / platform
    programs.mkdir(parents=True)
    minor = ".".join(release.removeprefix("v").split(".")[:2])
    (site / f"release/stable-{minor}.txt").write_text(release)
    for name in KUBERNETES:
        (programs / name).symlink_to(installed / name)
        (programs / f"{name}.sha256").write_text(hashlib.sha256((programs / name).read_bytes()).hexdigest())
    server = ThreadingHTTPServer(("127.0.0.1", 0), functools.partial(QuietHandler, directory=str(site)))
    threading.Thread(target=server.serve_forever, daemon=True).start()
    # Go would use the new cache directory too.
    os.environ["GOCACHE"] = subprocess.check_output(["go", "env", "GOCACHE"], text=True).strip()
    os.environ["XDG_CACHE_HOME"] = str(site / "cache")
    os.environ["KVORUM_KUBERNETES_MIRROR"] = f"http://127.0.0.1:{server.server_port}"


class Page:
    def __init__(self, path: Path, updates: bool) -> None:
        self.path, self.updates = path, updates
        self.last = ""
        self.server: subprocess.Popen[bytes] | None = None

    def run(self, command: str, code: int = 0) -> str:
        found, output = in_terminal(command)
        if found != code:
            sys.exit(
                f"{self.path}: this command exits with {found}, and not with {code}:\n{command}\n{output}"
            )
        return output

    def compare(self, shown: str, found: str) -> None:
        if not self.updates and words(shown) != words(found):
            sys.exit(f"{self.path} shows:\n{shown}\nbut the output is:\n{found}\nRun `just manual --update`.")

    def console(self, block: str, code: int, shorten: str) -> str:
        """Returns the block with the outputs that its commands have now."""
        self.last = ""
        for command in re.findall(r"^\$ ((?:.*\\\n)*.*)", block, re.MULTILINE):
            output = self.run(command, code)
            shortened = subprocess.run(
                shorten, shell=True, input=output, text=True, capture_output=True, check=True
            )
            self.last += f"$ {command}\n{shortened.stdout}"
        self.compare(block, self.last)
        return plain(self.last)

    def step(self, found: re.Match[str]) -> str:
        """Does what a comment says, and returns its new text."""
        kind, argument, language, block = found[1] or found[5], found[2] or found[6] or "", found[3], found[4]
        code, _, shorten = argument.partition("|")
        if kind == "file":
            Path(argument).write_text(block)
            Path(argument).chmod(0o755)
        elif kind == "run" and language == "console":
            return found[0].replace(block, self.console(block, int(code.strip() or 0), shorten or "cat"))
        elif kind == "run":
            self.run(block, int(code or 0))
        elif kind == "picture" and self.updates:
            (self.path.parent / argument).write_text(picture(self.last))
        elif kind == "picture":
            shown, now = (self.path.parent / argument).read_text(), picture(self.last)
            self.compare(*(re.sub("<.*?>", "", text) for text in (shown, now)))
        elif kind == "start":
            self.server = subprocess.Popen(["bash", "-c", f"exec {block}"], stderr=subprocess.DEVNULL)
            self.run("kvorum etcdctl --command-timeout=60s endpoint health")
        elif kind == "stop" and self.server:
            self.server.send_signal(signal.SIGINT)
            if self.server.wait() != 0:
                sys.exit(f"{self.path}: the server has failed at its end")
        elif kind == "mirror":
            start_mirror()
        elif kind == "hidden" or (kind == "update" and self.updates):
            self.run(argument)
        return found[0]


def prepare(directory: Path, kvorum: Path) -> dict[str, str]:
    """Installs what the guides tell the reader to install. Returns the environment with it."""
    venv = directory / "venv"
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", venv], check=True)
    # The build writes beside the source.
    package = shutil.copytree(ROOT / "clients/python", directory / "package")
    pip = [sys.executable, "-m", "pip", "--python", str(venv / "bin/python"), "--disable-pip-version-check"]
    subprocess.run([*pip, "install", "--quiet", package, *PACKAGES], check=True)
    subprocess.run(["go", "mod", "download", "-C", ROOT / "examples/go"], check=True)
    (venv / "bin/kvorum").symlink_to(kvorum)
    path = f"{venv}/bin:{os.environ['PATH']}"
    terminal = {"TERM": "xterm", "NO_COLOR": "", "PY_COLORS": "0"}
    return {**os.environ, **terminal, **CARGO, "PATH": path, "ROOT": str(ROOT)}


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("kvorum", type=Path)
    parser.add_argument("pages", type=Path, nargs="*")
    parser.add_argument("--update", action="store_true")
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_intermixed_args()
    if options.isolated:
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
        page = Page(options.pages[0], options.update)
        if unknown := re.search(r"(?m)^<!--.*", STEP.sub("", page.path.read_text())):
            sys.exit(f"{page.path}: {unknown[0]} is no step, or no code block follows it")
        text = STEP.sub(page.step, page.path.read_text())
        if options.update:
            page.path.write_text(text)
        print(f"ok: {page.path.relative_to(ROOT)}")
        return
    pages = options.pages or [ROOT / "README.md", *sorted(ROOT.glob("docs/*.md"))]
    with tempfile.TemporaryDirectory() as directory:
        environment = prepare(Path(directory), options.kvorum.resolve())

        def passes(page: Path) -> bool:
            # All servers end with the first process of the namespace.
            isolated = ["unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
            command = [*isolated, str(Path(__file__).resolve()), "kvorum", str(page.resolve()), "--isolated"]
            command += ["--update"] * options.update
            return subprocess.call(command, cwd=tempfile.mkdtemp(dir=directory), env=environment) == 0

        with ThreadPoolExecutor(PAGES_AT_A_TIME) as pool:
            results = list(pool.map(passes, [page for page in pages if STEP.search(page.read_text())]))
    sys.exit(0 if results and all(results) else 1)


if __name__ == "__main__":
    main()
