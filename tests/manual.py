#!/usr/bin/env python3
"""Runs the commands of the guides in a terminal of 80 columns, and compares their output with the pages.

    tests/manual.py KVORUM [--update | --zsh] [PAGE...]

With --update, it writes the outputs and the pictures into the manual instead. A comment in a page says what to do:

    <!-- file NAME -->        saves the next code block
    <!-- run CODE | FILTER -->  runs the next block, which must exit with CODE. In a `console` block, the lines
                              after each `$ command` are its output, after the shell command FILTER. Both are optional
    <!-- picture FILE -->     the last output, in colour, is this picture
    <!-- export -->           sets the variables of the next block for all later steps
    <!-- start -->            starts the server of the next block, as in another terminal, and waits for port 2379
    <!-- spawn -->            starts each command of the next block in that way, and does not wait
    <!-- retry -->            repeats the next block until it succeeds
    <!-- until COMMAND -->    the same for a command that the page does not show
    <!-- stop WORD -->        stops the servers, or only those whose command has the optional WORD
    <!-- steps PAGE#ANCHOR -->  does the steps of a section and its subsections, which can be on another page
    <!-- hidden COMMAND -->   runs a command that the reader does by hand, or has done before
    <!-- update COMMAND -->   the same, only with --update

Numbers in an output may differ. Each page gets an empty directory, and a network of its own, which needs root.

With --zsh, it pastes the commands into an interactive zsh instead of running them in bash. That also works on macOS: it
installs nothing, and uses the network of the machine, for one page at a time.

In either case, it first checks that no page has a command that would fail in the zsh of a Mac.
"""

from __future__ import annotations

import argparse
import contextlib
import html
import os
import pty
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import tty
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
COLUMNS = 80
PAGES_AT_A_TIME = 2
COMMAND_SECS_MAX = 600
UNTIL_SECS_MAX = 120
PACKAGES = ["pytest==9.2.0", "pytest-xdist==3.9.0", "etcd3gw==2.8.0", "kopf==1.45.2", "kubernetes==37.0.3"]
# A page has no network, so it uses the dependencies that `just build-operator` has compiled.
CARGO = {
    "CARGO_NET_OFFLINE": "true",
    "CARGO_PROFILE_DEV_DEBUG": "false",
    "CARGO_TARGET_DIR": str(ROOT / "target/operator"),
}
TERMINAL = {"TERM": "xterm", "NO_COLOR": "", "PY_COLORS": "0"}
# Without a line editor, job control or marks around the prompt, so that the screen has only the output.
ZSH = ["zsh", "-f", "-i", "-e", "+Z", "+m", "+o", "promptsp", "+o", "promptcr"]
CLIENT_PORT = 2379
STEP = re.compile(
    r"^<!-- (?:(file|run|retry|export|start|spawn)\b ?(.*?) ?-->\n```(\w*)\n((?s:.*?))^```"
    r"|(picture|until|stop|steps|hidden|update)\b ?(.*?) ?-->)$",
    re.MULTILINE,
)
# A line of progress that was erased.
ERASED = re.compile(r"[^\n]*\r\x1b\[K")
# Rust's tests colour their results in any terminal, which would hide them from a filter.
RUST_TEST_COLOUR = re.compile(r"\x1b\[3\dm(\w+)\x1b\(B\x1b\[m")
# They print this line only on a busy machine.
RUST_TEST_IS_SLOW = re.compile(r"^test \S+ has been running for over .*\n", re.MULTILINE)
COLOUR = re.compile(r"\x1b\[1;(\d+)m(.*?)\x1b\[0m")
COLOURS = {"31": "#ff7b72", "32": "#56d364", "33": "#e3b341"}

PASTED_PAGES = [
    "README.md",
    "docs/*.md",
    "CONTRIBUTING.md",
    "config/README.md",
    "clients/*/README.md",
    "examples/bugs/README.md",
    "tests/README.md",
]
# A code block, which may be a file, or code in the text.
CODE = re.compile(r"^(<!-- file .*\n)? *```(\w*)\n((?s:.*?))^ *```|`([^`\n]+)`", re.MULTILINE)
CONSOLE_COMMAND = re.compile(r"^ *\$ ((?:.*\\\n)*.*)", re.MULTILINE)
QUOTED = re.compile(r"""\\.|'[^']*'|"(?:\\.|[^"\\])*"|\$\{.*?\}|\$\?""", re.DOTALL)
# These apply outside quotes.
NOT_IN_ZSH = {
    r"(?<![^\s;&|(])#": "an interactive zsh has no comments; move it into the text",
    r"\?|\[[^\s\[\]]+\]": "zsh refuses a pattern that matches no file; quote it",
}
OPTIONS = r"(?: [^|;&\n]*)? "
ONLY_GNU = [
    r"(?:tac|nproc|shuf|numfmt|stdbuf|sha\d+sum|md5sum)(?![\w.=-])",
    r"timeout (?:-\S+ )*[\d$]",
    r"sleep (?:infinity|[\d.]+[mhd])",
    rf"(?:base64|cat|chmod|chown|cp|cut|date|df|du|ln|ls|mkdir|mv|rm|sed|stat|touch|tr|wc){OPTIONS}--\w",
    rf"base64{OPTIONS}-w",
    rf"(?:cp|mv|ln){OPTIONS}-[a-zA-Z]*[tT]\b",
    rf"date{OPTIONS}(?:-d|\S*%N)",
    rf"du{OPTIONS}-[a-z]*b",
    rf"find{OPTIONS}-printf",
    rf"grep{OPTIONS}-[a-zA-Z]*P",
    rf"head{OPTIONS}-[cn] ?-\d",
    rf"sed{OPTIONS}-[a-zA-Z]*[iz] ",
    rf"stat{OPTIONS}-c",
    rf"xargs{OPTIONS}-d",
]


def unpasteable(page: Path) -> Iterator[str]:
    """Names each command that would fail in the interactive zsh of a Mac."""
    text = page.read_text()
    for found in CODE.finditer(text):
        is_file, language, block, inline = found.groups()
        if not inline and language not in ("sh", "bash", "zsh", "console"):
            continue
        line = text.count("\n", 0, found.start()) + 1
        code = "\n".join(CONSOLE_COMMAND.findall(block)) if language == "console" else inline or block
        for pattern in ONLY_GNU:
            if usage := re.search(rf"(?<![\w./-]){pattern}", code):
                yield f"{page}:{line}: `{usage[0].strip()}` needs GNU's tools, which macOS lacks"
        for pattern, reason in NOT_IN_ZSH.items():
            if not is_file and not inline and (usage := re.search(pattern, QUOTED.sub("_", code))):
                yield f"{page}:{line}: this block has `{usage[0]}`, but {reason}"


def start_shell(command: str, is_zsh: bool, output: int) -> subprocess.Popen[bytes]:
    """Starts the command in a session of its own, without input."""
    with tempfile.TemporaryFile("w+") as pasted:
        # With -c, zsh would accept comments.
        pasted.write(f"{{\n{command}\n}} </dev/null\nexit\n" if is_zsh else "")
        pasted.seek(0)
        return subprocess.Popen(
            ZSH if is_zsh else ["bash", "-ec", command],
            stdin=pasted if is_zsh else subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            env={**os.environ, "PS1": "", "PS2": ""},
            start_new_session=True,
        )


def in_terminal(command: str, is_zsh: bool) -> tuple[int, str]:
    """Returns the exit code, and what stays on the screen."""
    screen, device = pty.openpty()
    tty.setraw(device)
    subprocess.run(["stty", "cols", str(COLUMNS)], stdin=device, check=True)
    process = start_shell(command, is_zsh, device)
    os.close(device)
    timeout = threading.Timer(COMMAND_SECS_MAX, os.killpg, [process.pid, signal.SIGKILL])
    timeout.daemon = True
    timeout.start()
    output = b""
    # The read fails when the last process has closed the terminal.
    with contextlib.suppress(OSError):
        while part := os.read(screen, 1 << 16):
            output += part
    code = process.wait()
    timeout.cancel()
    os.close(screen)
    text = RUST_TEST_IS_SLOW.sub("", RUST_TEST_COLOUR.sub(r"\1", output.decode()))
    return code, ERASED.sub("", text)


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


def section(page: Path, anchor: str) -> str:
    """The text below a heading, up to the next heading of the same or a higher level."""
    text = page.read_text()
    for heading in re.finditer(r"(?m)^(##+) (.*)", text):
        if re.sub(r"[^\w -]", "", heading[2].lower()).replace(" ", "-") == anchor:
            return re.split(rf"(?m)^#{{2,{len(heading[1])}}} ", text[heading.end() :])[0]
    sys.exit(f"{page} has no heading for #{anchor}")


class Page:
    def __init__(self, path: Path, updates: bool, is_zsh: bool) -> None:
        self.path, self.updates, self.is_zsh = path, updates, is_zsh
        self.last = ""
        # The command of each server, and the file with its output.
        self.servers: dict[subprocess.Popen[bytes], tuple[str, Path]] = {}

    def run(self, command: str, code: int = 0, is_shown: bool = True) -> str:
        found, output = in_terminal(command, self.is_zsh and is_shown)
        if found != code:
            sys.exit(
                f"{self.path}: this command exits with {found}, and not with {code}:\n{command}\n{output}"
            )
        return output

    def spawn(self, command: str) -> None:
        descriptor, log = tempfile.mkstemp(prefix=".log-", dir=".")
        self.servers[start_shell(f"exec {command}", self.is_zsh, descriptor)] = command, Path(log).resolve()
        os.close(descriptor)

    def until(self, command: str) -> None:
        deadline = time.monotonic() + UNTIL_SECS_MAX
        while (result := in_terminal(command, is_zsh=False))[0] != 0:
            if time.monotonic() > deadline:
                logs = (f"$ {name}\n{log.read_text()[-3000:]}" for name, log in self.servers.values())
                sys.exit("\n".join([*logs, f"{self.path}: this command keeps failing:", command, result[1]]))
            time.sleep(0.2)

    def stop(self, word: str) -> None:
        servers = [server for server, (command, _) in self.servers.items() if word in command]
        for server in servers:
            server.send_signal(signal.SIGINT)
        for server in servers:
            code = server.wait()
            command, log = self.servers.pop(server)
            if code != 0:
                sys.exit(f"{log.read_text()[-3000:]}\n{self.path}: this server exits with {code}:\n{command}")

    def compare(self, shown: str, found: str) -> None:
        if not self.updates and words(shown) != words(found):
            sys.exit(f"{self.path} shows:\n{shown}\nbut the output is:\n{found}\nRun `just manual --update`.")

    def console(self, block: str, code: int, shorten: str) -> str:
        """Returns the block with the outputs that its commands have now."""
        self.last = ""
        for command in CONSOLE_COMMAND.findall(block):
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
            with socket.socket() as port:
                port.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                try:
                    port.bind(("127.0.0.1", CLIENT_PORT))
                except OSError:
                    sys.exit(f"{self.path} would write to the server on port {CLIENT_PORT}; stop it first")
            self.spawn(block)
            self.run("kvorum etcdctl --command-timeout=60s endpoint health")
        elif kind == "spawn":
            for command in block.replace("\\\n", "").splitlines():
                self.spawn(command)
        elif kind == "export":
            variables = subprocess.check_output(["bash", "-ec", f"{block}env -0"], text=True)
            os.environ.update(re.findall(r"([^=\0]+)=([^\0]*)", variables))
        elif kind in ("retry", "until"):
            self.until(block or argument)
        elif kind == "stop":
            self.stop(argument)
        elif kind == "steps":
            page, _, anchor = argument.partition("#")
            STEP.sub(self.step, section(self.path.parent / page, anchor))
        elif kind == "hidden" or (kind == "update" and self.updates):
            self.run(argument, is_shown=False)
        return found[0]

    def follow(self) -> None:
        """Does all steps in the current directory."""
        if unknown := re.search(r"(?m)^<!--.*", STEP.sub("", self.path.read_text())):
            sys.exit(f"{self.path}: {unknown[0]} is no step, or no code block follows it")
        try:
            text = STEP.sub(self.step, self.path.read_text())
        finally:
            for server in self.servers:
                server.kill()
        if self.updates:
            self.path.write_text(text)
        print(f"ok: {os.path.relpath(self.path, ROOT)}")


def paste_into_zsh(pages: list[Path], kvorum: Path) -> None:
    # Without a network of its own, these could lead a command to a real store.
    for name in [name for name in os.environ if name.startswith(("ETCD", "KVORUM_TEST_"))]:
        del os.environ[name]
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "kvorum").symlink_to(kvorum)
        os.environ.update(TERMINAL, PATH=f"{directory}:{os.environ['PATH']}", ROOT=str(ROOT))
        for page in pages:
            os.chdir(tempfile.mkdtemp(dir=directory))
            Page(page, updates=False, is_zsh=True).follow()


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
    return {**os.environ, **TERMINAL, **CARGO, "PATH": path, "ROOT": str(ROOT)}


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("kvorum", type=Path)
    parser.add_argument("pages", type=Path, nargs="*")
    parser.add_argument("--update", action="store_true")
    parser.add_argument("--zsh", action="store_true")
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_intermixed_args()
    if options.update and options.zsh:
        parser.error("give only one of --update and --zsh")
    if options.isolated:
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
        Page(options.pages[0], options.update, is_zsh=False).follow()
        return
    pages = [
        page.resolve() for page in options.pages or [ROOT / "README.md", *sorted(ROOT.glob("docs/*.md"))]
    ]
    pasted = {*pages, *(page for pattern in PASTED_PAGES for page in ROOT.glob(pattern))}
    if problems := [problem for page in sorted(pasted) for problem in unpasteable(page)]:
        sys.exit("\n".join(problems))
    pages = [page for page in pages if STEP.search(page.read_text())]
    if not pages:
        sys.exit("these pages have no steps to run")
    if options.zsh:
        # Such a page adds addresses to its network, which must not be that of the machine.
        if spawning := [page for page in pages if re.search(r"(?m)^<!-- (spawn|steps)\b", page.read_text())]:
            sys.exit(f"{spawning[0]} needs a network of its own, which --zsh does not give it")
        paste_into_zsh(pages, options.kvorum.resolve())
        return
    with tempfile.TemporaryDirectory() as directory:
        environment = prepare(Path(directory), options.kvorum.resolve())

        def passes(page: Path) -> bool:
            # All servers end with the first process of the namespace.
            isolated = ["unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
            command = [*isolated, str(Path(__file__).resolve()), "kvorum", str(page), "--isolated"]
            command += ["--update"] * options.update
            return subprocess.call(command, cwd=tempfile.mkdtemp(dir=directory), env=environment) == 0

        with ThreadPoolExecutor(PAGES_AT_A_TIME) as pool:
            results = list(pool.map(passes, pages))
    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
