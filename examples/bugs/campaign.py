#!/usr/bin/env python3
"""Measures whether `kvorum run` finds the bugs in this directory, and passes the correct programs.

The targets: each bug is found and shrunk to at most 4 actions, which repeat it in at least 9 of 10 runs,
and no correct program fails. With --explore, `kvorum explore` must report the bugs that its faults can
show, and no correct program. The exit code is 1 if one is missed, and 2 after other trouble.
"""

import argparse
import os
import re
import shlex
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import cache, partial
from pathlib import Path

HERE = Path(__file__).resolve().parent
LIBRARIES = HERE / "libraries"
ACTIONS_MAX = 4
REPEATED_MIN = 0.9
NOTHING_TESTED = 125
FAILED = re.compile(r"^kvorum: (run \d+ of \d+, seed \d+): failed", re.MULTILINE)
SHRUNK = re.compile(
    r"^kvorum: shrunk to (\d+) actions?, which repeats? the failure in (\d+) of (\d+) runs:\nkvorum: (--schedule .*)",
    re.MULTILINE,
)


def call(*command: str | Path) -> None:
    if subprocess.call(command, stdout=sys.stderr):
        raise OSError(f"this has failed: {shlex.join(map(str, command))}")


def install(directory: Path, *commands: list[str]) -> None:
    """Runs the commands, unless the same ones have filled the directory before."""
    stamp, text = directory / "installed", "\n".join(map(shlex.join, commands))
    if not stamp.exists() or stamp.read_text() != text:
        print(f"Installing {directory}", file=sys.stderr)
        for command in commands:
            call(*command)
        stamp.write_text(text)


@cache
def build_go() -> str:
    call("env", "CGO_ENABLED=0", "go", "build", "-C", HERE / "go", "-buildvcs=false", "-trimpath", "-o", work / "bugs")
    return f"{work}/bugs"


def go(*arguments: str) -> list[str]:
    return [build_go(), *arguments]


def python(environment: str, packages: list[str], script: str, *arguments: str) -> list[str]:
    home = work / environment
    pip = [f"{home}/bin/pip", "install", "--quiet", "--disable-pip-version-check", *packages]
    install(home, ["python3", "-m", "venv", str(home)], pip)
    return [f"{home}/bin/python", "-B", str(HERE / script), *arguments]


def example(name: str, *arguments: str) -> list[str]:
    script = f"python/{name.replace('-', '_')}.py"
    if not (HERE / script).exists():
        return go(name, *arguments)
    packages = re.findall(r"^\w\S*", (HERE.parent / "python/requirements.txt").read_text(), re.MULTILINE)
    return python("examples", packages, script, *arguments)


def tooz(version: str) -> list[str]:
    packages = [f"tooz=={version}", "etcd3gw==2.8.0", "oslo.utils==8.2.0"]  # The newest oslo.utils lacks md5.
    return python(f"tooz-{version}", packages, "libraries/tooz_group.py")


def patroni(version: str) -> list[str]:
    return python(f"patroni-{version}", [f"patroni[etcd3,psycopg2-binary]=={version}"], "libraries/patroni_view.py")


def jetcd(version: str) -> list[str]:
    home = work / f"jetcd-{version}"
    maven = ["mvn", "--quiet", "--batch-mode", "--file", f"{home}/pom.xml", f"-Djetcd.version={version}"]
    copy = ["install", "-D", "-m", "644", f"{LIBRARIES}/pom.xml", f"{home}/pom.xml"]
    install(home, copy, [*maven, f"-DoutputDirectory={home}/lib", "dependency:copy-dependencies"])
    path = f"{home}/classes{os.pathsep}{home}/lib/*"
    source = LIBRARIES / "JetcdTransaction.java"
    call("javac", "-Xlint:all", "-Werror", "-cp", f"{home}/lib/*", "-d", home / "classes", source)
    return ["java", "-Xmx64m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", path, "JetcdTransaction"]


def etcd3(script: str) -> list[str]:
    home = work / "etcd3-1.1.2"
    npm = ["npm", "install", "--ignore-scripts", "--no-audit", "--no-fund"]
    install(home, [*npm, "--prefix", str(home), "etcd3@1.1.2"])
    return ["env", f"NODE_PATH={home}/node_modules", "node", str(LIBRARIES / script)]


EXAMPLES = [
    "repeated-increment",
    "lock-without-fencing",
    "lost-session",
    "watch-from-now",
    "watch-compacted",
    "watch-without-leader",
    "no-timeout",
    "leader-changed",
]
# Each function installs what its program needs, and returns the command line.
BUGS: dict[str, Callable[[], list[str]]] = {
    **{name: partial(example, name) for name in EXAMPLES},
    "tooz": partial(tooz, "2.11.1"),
    "jetcd": partial(jetcd, "0.8.2"),
    "patroni": partial(patroni, "4.0.6"),
    "etcd3-stm": partial(etcd3, "etcd3_stm.js"),
    "etcd3-watch": partial(etcd3, "etcd3_watch.js"),
}
CORRECT: dict[str, Callable[[], list[str]]] = {
    **{f"{name}-fixed": partial(example, name, "--fixed") for name in EXAMPLES},
    "tooz-fixed": partial(tooz, "3.0.0"),
    "jetcd-fixed": partial(jetcd, "0.8.6"),
    "patroni-fixed": partial(patroni, "4.0.7"),
    "mutex": partial(go, "mutex"),
}
PROGRAMS = BUGS | CORRECT
# The programs of --explore, with arguments that keep them short. jetcd's bug is a wrong answer, which only its check sees.
EXPLORED = {
    "repeated-increment": "--no-check --steps 5",
    "lock-without-fencing": "--no-check --seconds 8",
    "lost-session": "--no-check --seconds 20",
    "watch-from-now": "--no-check --seconds 2",
    "watch-compacted": "--no-check --seconds 2",
    "leader-changed": "--no-check --seconds 2",
    "etcd3-stm": "--no-check --seconds 2",
    "jetcd": "--seconds 2",
    "mutex": "--seconds 8",
}


def explore(name: str, program: list[str]) -> list[str]:
    """Returns the program's row of the table."""
    arguments, began = EXPLORED[name.removesuffix("-fixed")].split(), time.monotonic()
    command = [options.kvorum, "explore", "--budget=5m", "--", *program, *arguments]
    result = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
    (logs / f"{name}.log").write_text(result.stdout)
    reports = ", ".join(re.findall(r"^bug \d+: (.*)", result.stdout, re.MULTILINE))
    tried = re.search(r"\d+ tried", result.stdout)
    is_met = result.returncode == (1 if name in BUGS else 0)
    if name == "lock-without-fencing":
        is_met = "former-lock-holder" in result.stdout
    seconds = f"{time.monotonic() - began:.0f} s"
    return [name, "met" if is_met else "MISSED", reports or "-", seconds, tried[0] if tried else "-"]


def measure(name: str, program: list[str]) -> list[str]:
    """Returns the program's row of the table."""
    is_bug = name in BUGS
    runs = options.runs or (5 if is_bug else 20)
    mode = ["--shrink"] if is_bug and not options.no_shrink else []
    if name == "tooz-fixed":
        mode.append("--faults=-lose-member")  # tooz takes one endpoint, so it cannot fail over.
    flags = ["--runs", str(runs), "--seed", str(options.first_seed), *mode, "--parallel", str(options.parallel)]
    command = [options.kvorum, "run", *flags, "--", *program]
    log, began = logs / f"{name}.log", time.monotonic()
    with log.open("w") as file:
        code = subprocess.call(command, stdout=file, stderr=file)
    seconds, output = f"{time.monotonic() - began:.0f} s", log.read_text(errors="replace")
    failed, shrunk = FAILED.search(output), SHRUNK.search(output)

    is_violated = False
    if code == 0:
        result = f"passed {runs} runs"
    elif code == NOTHING_TESTED:
        result = "nothing was tested"
    elif failed and code == 1 and "violated: " in output:
        result, is_violated = f"violated in {failed[1]}", True
    else:
        result = f"exit code {code}" + (f" in {failed[1]}" if failed else "")
    is_small = shrunk and int(shrunk[1]) <= ACTIONS_MAX and int(shrunk[2]) >= REPEATED_MIN * int(shrunk[3])
    is_met = is_violated and (options.no_shrink or is_small) if is_bug else code == 0
    print(f"{name}: {result}, after {seconds}", file=sys.stderr)
    details = [shrunk[1], f"{shrunk[2]}/{shrunk[3]}", shrunk[4]] if shrunk else ["-", "-", ""]
    return [name, "met" if is_met else "MISSED", result, seconds, *details]


def campaign() -> bool:
    """Prints the table. Returns whether all targets are met."""
    kind = {"bugs": BUGS, "correct": CORRECT, None: PROGRAMS}[options.only]
    names = [name for name in kind if {name, name.removesuffix("-fixed")} & set(options.programs or PROGRAMS)]
    names = [name for name in names if not options.explore or name.removesuffix("-fixed") in EXPLORED]
    if not names:
        parser.error("--only or --explore leaves none of these programs")
    commands = [PROGRAMS[name]() for name in names]
    print(f"The output for each program is in {logs}", file=sys.stderr)
    with ThreadPoolExecutor(options.jobs) as pool:
        more = ["plans"] if options.explore else ["actions", "repeated", "schedule"]
        rows = [["program", "targets", "result", "time", *more]]
        rows += pool.map(explore if options.explore else measure, names, commands)
    widths = [max(map(len, column)) for column in zip(*rows)]
    for row in rows:
        print("  ".join(cell.ljust(width) for cell, width in zip(row, widths)).rstrip())
    return all(row[1] == "met" for row in rows[1:])


parser = argparse.ArgumentParser(description=__doc__, epilog=f"The names: {', '.join(PROGRAMS)}")
add = parser.add_argument
add("kvorum", nargs="?", default="kvorum", help="the program kvorum; default: the one in $PATH")
add("--work", type=Path, required=True, metavar="DIR", help="where to install the programs; reused if present")
add("--programs", nargs="+", choices=PROGRAMS, metavar="NAME", help="only these; NAME includes NAME-fixed")
add("--only", choices=["bugs", "correct"], help="only this kind of program")
add("--runs", type=int, help="seeds for each program; default: 5 for a bug, 20 for a correct program")
add("--first-seed", type=int, default=1, help="the lowest seed; default: 1")
add("--parallel", type=int, default=5, help="runs of one program at a time; default: 5")
add("--jobs", type=int, default=1, help="programs at a time; default: 1")
add("--explore", action="store_true", help="measure explore with its default settings, instead of run")
add("--no-shrink", action="store_true", help="only find the bugs")
add("--logs", type=Path, metavar="DIR", help="where to write kvorum's output; default: a new directory in --work")
add("--print-command", choices=PROGRAMS, metavar="NAME", help="only install this program, and print its command line")
options = parser.parse_args()
work: Path = options.work.resolve()
if work.is_relative_to(HERE.parents[1]):
    parser.error("--work must be outside the repository")

try:
    work.mkdir(parents=True, exist_ok=True)
    if options.print_command:
        print(shlex.join(PROGRAMS[options.print_command]()))
        sys.exit(0)
    logs: Path = options.logs or Path(tempfile.mkdtemp(prefix="logs-", dir=work))
    logs.mkdir(parents=True, exist_ok=True)
    sys.exit(0 if campaign() else 1)
except OSError as error:
    parser.exit(2, f"error: {error}\n")
