#!/usr/bin/env python3
"""Measures how well the default mix of `kvorum test-cluster run` finds the bugs in this directory.

The targets: each seed exposes each bug within 60 seconds, the printed schedule repeats it in at least
9 of 10 runs, and no corrected twin fails. The exit code is 1 if one is missed.
It needs `go`, and a Python with the packages of ../python/requirements.txt.
"""

import argparse
import os
import re
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

HERE = Path(__file__).resolve().parent
BUGS = [
    "repeated-increment",
    "lock-without-fencing",
    "lost-session",
    "watch-from-now",
    "watch-compacted",
    "watch-without-leader",
    "no-timeout",
    "leader-changed",
]
SECONDS_MAX = 60
REPEATED_MIN = 0.9
# A run hangs if it takes so many seconds more than its program should.
SECONDS_HANG = 120


@dataclass
class Run:
    code: int
    seconds: float
    output: str

    @property
    def is_violated(self) -> bool:
        return self.code == 1 and "violated: " in self.output

    @property
    def has_passed(self) -> bool:
        """A program that never got to check its invariant has not passed."""
        return self.code == 0 and "ok: 0 checks" not in self.output

    @property
    def schedule(self) -> str | None:
        found = re.search(r"--schedule '([^']*)'", self.output)
        return found[1] if found and self.is_violated else None


def run(bug: str, name: str, flags: list[str], seconds: int, fixed: bool = False) -> Run:
    """Runs a program on a new cluster, and keeps its output in the log `name`."""
    script = HERE / "python" / f"{bug.replace('-', '_')}.py"
    program = [options.python, "-B", script] if script.exists() else [logs / "bugs", bug]
    program += ["--seconds", str(seconds), *(["--fixed"] if fixed else [])]
    command = [options.kvorum, "test-cluster", "run", *flags, "--", *program]
    log, began = logs / f"{bug}-{name}.log", time.monotonic()
    with log.open("w") as file:
        try:
            code = subprocess.call(command, stdout=file, stderr=file, timeout=seconds + SECONDS_HANG)
        except subprocess.TimeoutExpired:
            code = -1
    done = Run(code, time.monotonic() - began, log.read_text())
    print(f"{log.stem}: exit code {code} after {done.seconds:.0f} s", file=sys.stderr)
    return done


def measure(pool: ThreadPoolExecutor) -> bool:
    """Prints the table. Returns whether all targets are met."""
    first = options.first_seed
    finds = {
        (bug, seed): pool.submit(run, bug, f"seed{seed}", ["--seed", str(seed)], SECONDS_MAX)
        for seed in range(first, first + options.seeds)
        for bug in options.bugs
    }
    twins = {
        (bug, seed): pool.submit(run, bug, f"twin{seed}", ["--seed", str(seed)], options.twin_seconds, True)
        for seed in range(first, first + options.twins)
        for bug in options.bugs
    }
    repeats = {}
    for (bug, seed), find in finds.items():
        if schedule := find.result().schedule:
            flags = ["--schedule", schedule]
            names = (f"seed{seed}-repeat{number}" for number in range(options.repeats))
            repeats[bug, seed] = [pool.submit(run, bug, name, flags, SECONDS_MAX) for name in names]

    rows, are_met = [("bug", "exposed", "slowest", "repeated, by seed", "twin failed", "targets")], True
    for bug in options.bugs:
        found = [find.result() for (of, _), find in finds.items() if of == bug]
        times = [one.seconds for one in found if one.schedule and one.seconds <= SECONDS_MAX]
        again = [sum(one.result().is_violated for one in runs) for (of, _), runs in repeats.items() if of == bug]
        failed = sum(not twin.result().has_passed for (of, _), twin in twins.items() if of == bug)
        is_met = len(times) == len(found) and not failed and all(n >= REPEATED_MIN * options.repeats for n in again)
        are_met &= is_met
        exposed, slowest = f"{len(times)}/{len(found)}", f"{max(times):.0f} s" if times else "-"
        repeated = " ".join(f"{count}/{options.repeats}" for count in again) or "-"
        rows.append((bug, exposed, slowest, repeated, f"{failed}/{options.twins}", "met" if is_met else "MISSED"))
    widths = [max(map(len, column)) for column in zip(*rows)]
    for row in rows:
        print("  ".join(cell.ljust(width) for cell, width in zip(row, widths)).rstrip())
    return are_met


parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
parser.add_argument("kvorum", help="the program kvorum")
parser.add_argument("--bugs", nargs="+", choices=BUGS, default=BUGS, metavar="BUG", help="the bugs to measure")
parser.add_argument("--seeds", type=int, default=3, help="seeds that must expose each bug")
parser.add_argument("--repeats", type=int, default=10, help="runs of each printed schedule")
parser.add_argument("--twins", type=int, default=50, help="runs of each twin, each with another seed")
parser.add_argument("--twin-seconds", type=int, default=35, help="the length of a twin's run")
parser.add_argument("--first-seed", type=int, default=1, help="the lowest seed")
parser.add_argument("--parallel", type=int, default=4, help="clusters at a time")
parser.add_argument("--python", default=sys.executable, help="the Python that runs the programs")
parser.add_argument("--logs", type=Path, help="the directory for the output of the runs, instead of a new one")
options = parser.parse_args()

logs = (options.logs or Path(tempfile.mkdtemp(prefix="kvorum-bugs-"))).resolve()
logs.mkdir(parents=True, exist_ok=True)
print(f"The output of each run is in {logs}", file=sys.stderr)
subprocess.run([options.python, "-c", "import pyetcd"], check=True)
build = ["go", "build", "-buildvcs=false", "-trimpath", "-o", logs / "bugs", "."]
subprocess.run(build, cwd=HERE / "go", env=os.environ | {"CGO_ENABLED": "0"}, check=True)
executor = ThreadPoolExecutor(options.parallel)
try:
    sys.exit(0 if measure(executor) else 1)
finally:
    executor.shutdown(cancel_futures=True)
