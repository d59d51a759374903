"""Writes what a binary is made of: a software bill of materials (CycloneDX), and the licences.

    packaging/materials.py TARGET VERSION BILL.json LICENCES

Both contain exactly the crates that are linked for the target, with their features: no tests, no build
scripts and no macros.
"""

import datetime
import json
import os
import re
import subprocess
import sys
import uuid
from pathlib import Path

from archive import epoch

LICENCE_FILE = re.compile(r"(LICEN[CS]E|COPYING|COPYRIGHT|NOTICE|UNLICENSE)([-_.](?!rs$).*)?", re.IGNORECASE)
LGPL_FILES = ["/usr/share/common-licenses/LGPL-2.1", "/usr/share/licenses/glibc/COPYING.LIB"]
MIT = """Permission is hereby granted, free of charge, to any person obtaining a copy of this software and
associated documentation files (the "Software"), to deal in the Software without restriction, including
without limitation the rights to use, copy, modify, merge, publish, distribute, sublicense, and/or sell
copies of the Software, and to permit persons to whom the Software is furnished to do so, subject to the
following conditions:

The above copyright notice and this permission notice shall be included in all copies or substantial
portions of the Software.

THE SOFTWARE IS PROVIDED "AS IS", WITHOUT WARRANTY OF ANY KIND, EXPRESS OR IMPLIED, INCLUDING BUT NOT
LIMITED TO THE WARRANTIES OF MERCHANTABILITY, FITNESS FOR A PARTICULAR PURPOSE AND NONINFRINGEMENT. IN NO
EVENT SHALL THE AUTHORS OR COPYRIGHT HOLDERS BE LIABLE FOR ANY CLAIM, DAMAGES OR OTHER LIABILITY, WHETHER IN
AN ACTION OF CONTRACT, TORT OR OTHERWISE, ARISING FROM, OUT OF OR IN CONNECTION WITH THE SOFTWARE OR THE USE
OR OTHER DEALINGS IN THE SOFTWARE."""


def cargo(*arguments):
    return subprocess.run(["cargo", *arguments, "--locked"], check=True, stdout=subprocess.PIPE, text=True).stdout


def linked(target):
    """Returns the crates in the binary, as (name, version), each with its features and direct dependencies."""
    tree = cargo("tree", "--package=kvorum", f"--target={target}", "--edges=normal,no-proc-macro",
                 "--prefix=depth", "--format= {p}|{f}|")
    crates, path = {}, []
    for line in tree.splitlines():
        depth, name, version, features = re.match(r"(\d+) (\S+) v(\S+).*?\|(.*?)\|", line).groups()
        del path[int(depth):]
        crate = (name, version)
        crates.setdefault(crate, (features, set()))
        if path:
            crates[path[-1]][1].add(crate)
        path.append(crate)
    return crates


def packages():
    """Returns cargo's description of each package, by (name, version)."""
    metadata = json.loads(cargo("metadata", "--format-version=1"))
    return {(package["name"], package["version"]): package for package in metadata["packages"]}


def checksums():
    """Returns the checksums in Cargo.lock, by (name, version)."""
    entry = r'name = "(.*)"\nversion = "(.*)"\nsource = .*\nchecksum = "(.*)"'
    return {(name, version): checksum for name, version, checksum in re.findall(entry, Path("Cargo.lock").read_text())}


def expression(package):
    """Returns the licence as an SPDX expression. Old crates separate alternatives with a slash."""
    return re.sub(r"\s*/\s*", " OR ", package["license"] or "NOASSERTION")


def glibc_version(target):
    """Returns the version of the glibc that is linked. That of a cross compiler can differ from this machine's."""
    compiler = os.environ.get(f"CARGO_TARGET_{target.upper().replace('-', '_')}_LINKER", "cc")
    source = "#include <features.h>\n__GLIBC__ __GLIBC_MINOR__\n"
    expanded = subprocess.run([compiler, "-E", "-P", "-"], input=source, check=True, stdout=subprocess.PIPE, text=True)
    return ".".join(expanded.stdout.split()[-2:])


def toolchain(target):
    """Returns what the compiler adds to the binary: (name, version, licence, text of the licence)."""
    release = subprocess.run(["rustc", "--version"], check=True, stdout=subprocess.PIPE, text=True).stdout.split()[1]
    yield "rust-std", release, "MIT OR Apache-2.0", f"Copyright (c) The Rust Project Contributors\n\n{MIT}"
    if target.endswith("gnu"):
        lgpl = next((path for path in map(Path, LGPL_FILES) if path.exists()), None)
        if not lgpl:
            sys.exit(f"materials.py: the licence of glibc is in none of {', '.join(LGPL_FILES)}: "
                     "add its path to LGPL_FILES in packaging/materials.py")
        notice = ("Copyright (C) Free Software Foundation, Inc.\nSource: https://sourceware.org/glibc/\n"
                  "To link kvorum with another glibc, run packaging/release.sh in kvorum's source.")
        yield "glibc", glibc_version(target), "LGPL-2.1-or-later", f"{notice}\n\n{lgpl.read_text().rstrip()}"


def bill(target, version, crates, described):
    """Returns the bill of materials in the format of CycloneDX 1.5."""
    sums = checksums()
    purl = lambda crate: f"pkg:cargo/{crate[0]}@{crate[1]}"

    def component(crate):
        package = described[crate]
        result = {
            "type": "library",
            "bom-ref": purl(crate),
            "name": crate[0],
            "version": crate[1],
            "licenses": [{"expression": expression(package)}],
            "purl": purl(crate),
        }
        if crate in sums:
            result["hashes"] = [{"alg": "SHA-256", "content": sums[crate]}]
        if package["repository"]:
            result["externalReferences"] = [{"type": "vcs", "url": package["repository"]}]
        if crates[crate][0]:
            result["properties"] = [{"name": "cargo:features", "value": crates[crate][0]}]
        return result

    own = ("kvorum", version)
    components = [component(crate) for crate in sorted(crates) if crate != own]
    for name, release, licence, _ in toolchain(target):
        components.append({"type": "library", "bom-ref": name, "name": name, "licenses": [{"expression": licence}],
                           "version": release})
    created = datetime.datetime.fromtimestamp(epoch(), datetime.timezone.utc).strftime("%Y-%m-%dT%H:%M:%SZ")
    return {
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "serialNumber": f"urn:uuid:{uuid.uuid5(uuid.NAMESPACE_URL, json.dumps([target, created, components]))}",
        "version": 1,
        "metadata": {
            "timestamp": created,
            "component": component(own) | {"type": "application"},
            "properties": [{"name": "cargo:target", "value": target}],
        },
        "components": components,
        "dependencies": [
            {"ref": purl(crate), "dependsOn": sorted(map(purl, needed))} for crate, (_, needed) in sorted(crates.items())
        ],
    }


def licences(target, version, crates, described):
    """Returns the licences of all dependencies. Equal texts appear once, below the names of their crates."""
    users = {}
    for crate in sorted(crates):
        if crate == ("kvorum", version):
            continue
        package = described[crate]
        # C libraries in a crate have files of their own.
        folder = Path(package["manifest_path"]).parent
        files = [path for path in sorted(folder.rglob("*")) if path.is_file() and LICENCE_FILE.fullmatch(path.name)]
        if package["license_file"]:
            files = sorted({*files, folder / package["license_file"]})
        texts = [path.read_text(errors="replace").replace("\r\n", "\n").strip() for path in files]
        if not texts:
            texts = [standard_text(crate, package)]
        for text in texts:
            users.setdefault(text, []).append(f"{crate[0]} {crate[1]} ({expression(package)})")
    for name, release, licence, text in toolchain(target):
        users.setdefault(text, []).append(f"{name} {release} ({licence})")
    sections = ("\n".join(names) + "\n\n" + text for text, names in users.items())
    return "kvorum contains the following software.\n\n" + ("\n\n" + "=" * 80 + "\n\n").join(sections) + "\n"


def standard_text(crate, package):
    """Returns the text of the licence of a crate that does not contain it."""
    if "MIT" in expression(package):
        authors = ", ".join(package["authors"]) or f"the authors of {crate[0]}"
        return f"Copyright (c) {authors}\n\n{MIT}"
    if "Apache-2.0" in expression(package):
        return Path("LICENSE").read_text().strip()
    sys.exit(f"materials.py: {crate[0]} {crate[1]} has no file with its licence, {expression(package)}: "
             "add the text to standard_text in packaging/materials.py")


if __name__ == "__main__":
    target, version, bill_file, licence_file = sys.argv[1:]
    crates, described = linked(target), packages()
    Path(bill_file).write_text(json.dumps(bill(target, version, crates, described), indent=1) + "\n")
    Path(licence_file).write_text(licences(target, version, crates, described))
