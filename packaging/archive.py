"""Writes tar archives whose bytes depend on the names, modes and contents of their files only.

    packaging/archive.py DIRECTORY ARCHIVE.tar.gz

The time of all files is SOURCE_DATE_EPOCH, and their owner is root.
"""

import gzip
import io
import os
import sys
import tarfile
from collections.abc import Iterable, Iterator
from pathlib import Path

Entry = tuple[tarfile.TarInfo, bytes]


def directory(name: str, mode: int = 0o755, owner: int = 0) -> Entry:
    """Returns an entry for a directory."""
    return _entry(name, tarfile.DIRTYPE, mode, owner), b""


def file(name: str, content: bytes, mode: int = 0o644) -> Entry:
    """Returns an entry for a file with this content."""
    entry = _entry(name, tarfile.REGTYPE, mode, 0)
    entry.size = len(content)
    return entry, content


def link(name: str, target: str) -> Entry:
    """Returns an entry for a symbolic link."""
    entry = _entry(name, tarfile.SYMTYPE, 0o777, 0)
    entry.linkname = target
    return entry, b""


def _entry(name: str, kind: bytes, mode: int, owner: int) -> tarfile.TarInfo:
    entry = tarfile.TarInfo(name)
    entry.type = kind
    entry.mode = mode
    entry.uid = entry.gid = owner
    entry.mtime = epoch()
    return entry


def epoch() -> int:
    """Returns the time of the release, in seconds."""
    return int(os.environ["SOURCE_DATE_EPOCH"])


def pack(entries: Iterable[Entry]) -> bytes:
    """Returns a tar archive with these entries, in this order."""
    output = io.BytesIO()
    with tarfile.open(fileobj=output, mode="w", format=tarfile.USTAR_FORMAT) as archive:
        for entry, content in entries:
            archive.addfile(entry, io.BytesIO(content))
    return output.getvalue()


def compress(content: bytes, level: int = 9) -> bytes:
    """Compresses with gzip, without a time and a name in the header."""
    return gzip.compress(content, compresslevel=level, mtime=0)


def tree(root: Path, name: str) -> Iterator[Entry]:
    """Returns entries for a directory and all that is in it, with `name` as its path."""
    yield directory(name)
    for path in sorted(root.iterdir()):
        inner = f"{name}/{path.name}"
        if path.is_symlink():
            yield link(inner, os.readlink(path))
        elif path.is_dir():
            yield from tree(path, inner)
        else:
            executable = path.stat().st_mode & 0o100
            yield file(inner, path.read_bytes(), 0o755 if executable else 0o644)


if __name__ == "__main__":
    source, output = map(Path, sys.argv[1:])
    output.write_bytes(compress(pack(tree(source, source.name))))
