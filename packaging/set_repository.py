#!/usr/bin/env python3
"""Writes the repository's address into the Go module path, the manifests and the manual.

    packaging/set_repository.py https://HOST/OWNER/NAME

The Go module becomes HOST/OWNER/NAME/clients/go. The script changes only files that git tracks, and prints
their names. It refuses to replace an address that is already set.
"""

from __future__ import annotations

import argparse
import re
import subprocess
import sys
from pathlib import Path
from typing import NoReturn

ROOT = Path(__file__).resolve().parent.parent

# These files describe the state without an address.
UNCHANGED = {"CHANGELOG.md", "packaging/README.md", "packaging/set_repository.py", "tests/set-repository.sh"}

# Where `kvorum` is the Go module, except in imports: in go.mod, in flags of `go mod edit`, and in packages.
# The name comes before its context, because Python finds a pattern with a fixed start much faster.
GO_MODULE = re.compile(
    r"""kvorum(?: (?<=^module\ kvorum)$
    | (?: (?<=require\ kvorum) | (?<=replace\ kvorum) | (?<=^\tkvorum) ) (?=\ v\d|\ =>)
    | (?: (?<=require=kvorum) | (?<=replace=kvorum) ) (?![\w./-])
    | (?<![\w./@-]kvorum) (?=/controlplane|/internal/|/\.\.\.) )""",
    re.MULTILINE | re.VERBOSE,
)


def fail(message: str) -> NoReturn:
    sys.exit(f"set_repository.py: {message}")


def parse(typed: str) -> str:
    """Returns HOST/OWNER/NAME. No message repeats the address, because it can contain a password."""
    address = typed.strip().strip("\"'").strip()
    address = re.sub(r"(?i)^git@([^/:@]+):/?", r"\1/", address)
    address = re.sub(r"(?i)^(https://|ssh://git@)", "", address)
    host, *path = address.rstrip("/").removesuffix(".git").split("/")
    host = re.sub(r"^www\.(?=github\.com$)", "", host.lower())
    advice = "give an address like https://example.com/owner/kvorum"
    if "@" in address:
        fail(f"the address has credentials or another @, which would be published: {advice}")
    if "://" in address:
        fail(f"the address has a scheme other than https: {advice}")
    if re.search(r":\d+$", host):
        fail(f"the address has a port, which a Go module path cannot have: {advice}")
    if not re.fullmatch(r"([a-z0-9][a-z0-9-]*\.)+[a-z][a-z0-9-]*", host):
        fail(f"the address does not begin with a host name: {advice}")
    if len(path) != 2:
        fail(f"the address must have an owner and a name after the host, and nothing else: {advice}")
    if not all(re.fullmatch(r"\w([\w.-]*[\w-])?", part, re.ASCII) for part in path):
        fail(f"the owner and the name can have only letters, digits, and _ . - between them: {advice}")
    return "/".join([host, *path])


def go(text: str, module: str) -> str:
    """Renames the Go module."""

    def imports(found: re.Match[str]) -> str:
        # The path ends in /go, so the import states the name of the package.
        named = re.sub(r'(\t|import )"kvorum"', r'\1kvorum "kvorum"', found[0])
        return named.replace('"kvorum"', f'"{module}"')

    def group(found: re.Match[str]) -> str:
        # gofmt and `go mod tidy` sort adjacent lines by path. A comment stays above its line.
        entries = re.findall(r'((?:\t//.*\n)*\t(?:[\w.]+ (?="))?"?([^"\s]+).*\n)', found[0])
        if not any(path.startswith(module) for _, path in entries):
            return found[0]
        return "".join(lines for lines, _ in sorted(entries, key=lambda entry: entry[1]))

    text = re.sub(r'import (\((?s:.*?)\n\)|([\w.]+ )?".*?")', imports, GO_MODULE.sub(module, text))
    if module not in text:
        return text
    return re.sub(
        r"(?ms)^(import|require) \(.*?^\)", lambda block: re.sub(r"(?m)(^\t.*\n)+", group, block[0]), text
    )


def manual(text: str, url: str, module: str) -> str:
    # A line that explains the token is removed. If it is a paragraph, so is the empty line after it.
    text = re.sub(r"(?m)(?<=\n\n)(^`REPOSITORY_URL`.*\n)+\n|^`REPOSITORY_URL`.*\n?", "", text)
    # The line for the archive of a release does not name clients/go, and keeps its directory.
    from_clone = r"(git clone \S+ \S+ && )?"
    from_clone += r'go mod edit -require=kvorum@v0\.0\.0 "?-replace="?kvorum=[^\s`]*clients/go"?'
    return re.sub(from_clone, f"go get {module}@latest", text).replace("REPOSITORY_URL", url)


def manifest(name: str, text: str, url: str) -> str:
    """Adds the address to a manifest whose package can be published. Returns other texts as they are."""
    if name == "package.json" and '"repository":' not in text:
        field = f'  "repository": {{\n    "type": "git",\n    "url": "git+{url}.git"\n  }},\n'
        return re.sub(r'(?m)^  "name": "kvorum",\n', rf"\g<0>{field}", text)
    if name not in ("Cargo.toml", "pyproject.toml"):
        return text
    package = re.search(
        r'(?m)^\[(package|project)\]\n(?:(?!\[).*\n)*?name = "kvorum(-(kubernetes|member|server|testing))?"\n',
        text,
    )
    if not package or re.search(r"(?mi)^repository = ", text):
        return text
    if name == "Cargo.toml":
        return text.replace(package[0], f'{package[0]}repository = "{url}"\n')
    table = "[project.urls]\n"
    return (text if table in text else f"{text}\n{table}").replace(table, f'{table}Repository = "{url}"\n')


def main() -> None:
    parser = argparse.ArgumentParser(description="Writes the repository's address into its files.")
    parser.add_argument("url", help="such as https://example.com/owner/kvorum")
    address = parse(parser.parse_args().url)
    url, module = f"https://{address}", f"{address}/clients/go"

    try:
        names = subprocess.check_output(["git", "ls-files", "-z"], cwd=ROOT, text=True).split("\0")
    except (OSError, subprocess.CalledProcessError):
        names = []
    if "clients/go/go.mod" not in names:
        fail("git does not list the files: install git, and run this script in a clone")
    current = re.findall(r"(?m)^module (\S+)", (ROOT / "clients/go/go.mod").read_text())[0]
    if current not in ("kvorum", module):
        fail(f"another address is set, and the Go module is {current}: undo that change with git first")

    for name in names:
        path = ROOT / name
        if name in UNCHANGED or path.is_symlink() or not path.is_file():
            continue
        try:
            old = path.read_bytes().decode()
        except UnicodeDecodeError:
            continue
        new = go(manual(old, url, module) if path.suffix == ".md" else manifest(path.name, old, url), module)
        if new != old:
            path.write_bytes(new.encode())
            print(name)


if __name__ == "__main__":
    main()
