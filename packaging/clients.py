"""Writes the packages for Python, Node.js and Go, and prints their file names.

    packaging/clients.py [--licences FILE] [--no-compression] BINARY PLATFORM DIRECTORY

The wheel and one npm package contain BINARY. For Linux it must be static, because the tags of the wheel
name both glibc and musl. The files with `any` in their names do not depend on it.

The version is that of Cargo.toml. The time of all files is SOURCE_DATE_EPOCH.
"""

from __future__ import annotations

import argparse
import base64
import hashlib
import io
import json
import re
import stat
import sys
import time
import zipfile
from pathlib import Path

import archive

ROOT = Path(__file__).resolve().parent.parent

# For each platform: its name in Node.js, and its tags in Python. release.sh builds for macOS 11.
PLATFORMS = {
    "linux-amd64": ("linux-x64", "manylinux2014_x86_64.manylinux_2_17_x86_64.musllinux_1_1_x86_64"),
    "linux-arm64": ("linux-arm64", "manylinux2014_aarch64.manylinux_2_17_aarch64.musllinux_1_1_aarch64"),
    "darwin-amd64": ("darwin-x64", "macosx_11_0_x86_64"),
    "darwin-arm64": ("darwin-arm64", "macosx_11_0_arm64"),
}

# Contents by their paths in a package.
Files = dict[str, bytes]


def field(file: str, name: str) -> str:
    """Returns the first string with this name in a TOML file. Python 3.9 has no tomllib."""
    found = re.search(rf'^{name} = "(.*)"$', (ROOT / file).read_text(), re.MULTILINE)
    return found[1] if found else sys.exit(f"clients.py: {file} has no {name}: add it")


def read(directory: str, *patterns: str) -> Files:
    """Returns the files of a directory that match one of the patterns."""
    root = ROOT / directory
    paths = sorted(path for pattern in patterns for path in root.glob(pattern))
    return {path.relative_to(root).as_posix(): path.read_bytes() for path in paths}


def below(directory: str, files: Files) -> Files:
    return {f"{directory}/{name}": content for name, content in files.items()}


def mode(name: str) -> int:
    return 0o755 if name.endswith("/kvorum") else 0o644


def tarball(directory: str, files: Files, level: int) -> bytes:
    entries = (archive.file(name, content, mode(name)) for name, content in below(directory, files).items())
    return archive.compress(archive.pack(entries), level)


def python_version(version: str) -> str:
    """Returns a version as Python writes it: 1.2.0-rc.1 is 1.2.0rc1."""
    parts = re.fullmatch(r"([\d.]+)(?:-(alpha|beta|rc)\.(\d+))?", version)
    if not parts:
        sys.exit(f"clients.py: Python has no version like {version}: use one like 1.2.0 or 1.2.0-rc.1")
    number, stage, count = parts.groups("")
    return number + {"alpha": "a", "beta": "b"}.get(stage, stage) + count


def wheel(version: str, tags: str, binary: bytes, licences: Files, level: int) -> Files:
    def project(name: str) -> str:
        return field("clients/python/pyproject.toml", name)

    name = f"kvorum-{version}"
    urls = re.findall(
        r'^Repository = "(.*)"$', (ROOT / "clients/python/pyproject.toml").read_text(), re.MULTILINE
    )
    metadata = [
        "Metadata-Version: 2.4",
        "Name: kvorum",
        f"Version: {version}",
        f"Summary: {project('description')}",
        f"Requires-Python: {project('requires-python')}",
        f"License-Expression: {project('license')}",
        *(f"License-File: {file}" for file in licences),
        *(f"Project-URL: Repository, {url}" for url in urls),
        "Classifier: Framework :: Pytest",
        "Classifier: Typing :: Typed",
        "Description-Content-Type: text/markdown",
        "",
        (ROOT / "clients/python/README.md").read_text(),
    ]
    texts = {
        "METADATA": metadata,
        "WHEEL": ["Wheel-Version: 1.0", "Generator: kvorum", "Root-Is-Purelib: false"]
        + [f"Tag: py3-none-{tag}" for tag in tags.split(".")],
        "entry_points.txt": ["[pytest11]", f"kvorum = {project('kvorum')}"],
    }
    information = {file: "".join(f"{line}\n" for line in lines).encode() for file, lines in texts.items()}
    files = {
        **read("clients/python/src", "kvorum/*.py", "kvorum/py.typed"),
        f"{name}.data/scripts/kvorum": binary,
        **below(f"{name}.dist-info", {**below("licenses", licences), **information}),
    }
    record = ""
    for path, content in files.items():
        digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=").decode()
        record += f"{path},sha256={digest},{len(content)}\n"
    files[f"{name}.dist-info/RECORD"] = f"{record}{name}.dist-info/RECORD,,\n".encode()

    output = io.BytesIO()
    with zipfile.ZipFile(output, "w") as packed:
        for path, content in files.items():
            entry = zipfile.ZipInfo(path, time.gmtime(archive.epoch())[:6])
            entry.external_attr = (stat.S_IFREG | mode(path)) << 16
            packed.writestr(entry, content, zipfile.ZIP_DEFLATED if level else zipfile.ZIP_STORED, level)
    return {f"{name}-py3-none-{tags}.whl": output.getvalue()}


def npm(version: str, platform: str, binary: bytes, licences: Files, level: int) -> Files:
    def package(manifest: dict[str, object], files: Files) -> bytes:
        return tarball(
            "package", {"package.json": f"{json.dumps(manifest, indent=2)}\n".encode(), **files}, level
        )

    main = json.loads((ROOT / "clients/node/package.json").read_text())
    binaries = {f"@kvorum/{name}": version for name, _ in PLATFORMS.values()}
    # From a registry, npm takes the binary of the platform by itself. But `npm ci` then needs all four in
    # the lock file, and one machine has built only some. It does not look for optional peers.
    for_registry = {**main, "optionalDependencies": binaries}
    main["peerDependencies"] = binaries
    main["peerDependenciesMeta"] = {name: {"optional": True} for name in binaries}
    sources = {**read("clients/node", "README.md", *main["files"]), **read(".", "LICENSE")}
    name = PLATFORMS[platform][0]
    system, processor = name.split("-")
    native = {
        "name": f"@kvorum/{name}",
        "version": version,
        "description": f"The binary of the package kvorum for {name}",
        **{key: main[key] for key in ("license", "repository") if key in main},
        "os": [system],
        "cpu": [processor],
        # Yarn would leave the binary in a zip file, where it cannot run.
        "preferUnplugged": True,
    }
    return {
        f"kvorum-{version}-any-npm.tgz": package(main, sources),
        f"kvorum-{version}-any-npm-registry.tgz": package(for_registry, sources),
        f"kvorum-{version}-{platform}-npm.tgz": package(native, {"bin/kvorum": binary, **licences}),
    }


def go(version: str, level: int) -> Files:
    sources = read("clients/go", "go.mod", "go.sum", "**/*.go")
    files = {name: content for name, content in sources.items() if not name.endswith("_test.go")}
    return {f"kvorum-{version}-any-go.tar.gz": tarball("kvorum", {**files, **read(".", "LICENSE")}, level)}


def main() -> None:
    parser = argparse.ArgumentParser(description="Writes the packages for Python, Node.js and Go.")
    parser.add_argument("--licences", type=Path, help="the licences of the code of others in the binary")
    parser.add_argument("--no-compression", action="store_true", help="faster, for tests")
    parser.add_argument("binary", type=Path)
    parser.add_argument("platform", choices=PLATFORMS)
    parser.add_argument("directory", type=Path)
    given = parser.parse_args()

    version, binary = field("Cargo.toml", "version"), given.binary.read_bytes()
    level = 0 if given.no_compression else 9
    licences = read(".", "LICENSE")
    if given.licences:
        licences["THIRD-PARTY-LICENSES"] = given.licences.read_bytes()
    packages = {
        **wheel(python_version(version), PLATFORMS[given.platform][1], binary, licences, level),
        **npm(version, given.platform, binary, licences, level),
        **go(version, level),
    }
    given.directory.mkdir(parents=True, exist_ok=True)
    for name, content in packages.items():
        (given.directory / name).write_bytes(content)
        print(name)


if __name__ == "__main__":
    main()
