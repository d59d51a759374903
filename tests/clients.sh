#!/usr/bin/env bash
# Installs the packages for Python, Node.js and Go into empty projects outside the checkout. In each one, it
# runs the test that docs/clients.md shows, and the package's own tests.
#
#     tests/clients.sh BINARY       builds the packages with this kvorum
#     tests/clients.sh DIRECTORY    takes them from the files of packaging/release.sh
#
# Needs Python 3.10 with venv, Node.js 18 with npm, and Go. It downloads only pytest.
set -euo pipefail

pytest_version=9.2.0
# The longest test that the manual may show, without empty lines.
lines_max=10

fail() {
    echo "clients.sh: $*" >&2
    exit 1
}
pass() { echo "ok: $* ($SECONDS s)"; }

[ $# = 1 ] || fail "give one argument: a kvorum binary, or the directory of a release"
[ -e "$1" ] || fail "there is no $1: build it first"
for tool in python3 node npm go; do
    command -v $tool >/dev/null || fail "there is no $tool: install it"
done
given=$(cd "$(dirname "$1")" && pwd)/$(basename "$1")
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
version=$(sed -n '/^\[package\]/,/^\[lib\]/s/^version = "\(.*\)"/\1/p' "$root/Cargo.toml")
platform=$(go env GOHOSTOS)-$(go env GOHOSTARCH)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# Each package must find its own binary.
unset KVORUM KVORUM_TEST_CLUSTER

files=$given
if [ -f "$given" ]; then
    files=$work/files
    # A third of a debug binary is symbols, which each installer would copy and hash.
    strip -o "$work/kvorum" "$given" 2>/dev/null || cp "$given" "$work/kvorum"
    SOURCE_DATE_EPOCH=$(date +%s) python3 -B "$root/packaging/clients.py" --no-compression \
        "$work/kvorum" "$platform" "$files" >/dev/null
    pass "the packages are built"
fi

# What the report must have after a test has called each action.
cp "$root/clients/actions.txt" "$work"

# project NAME: changes to a new directory.
project() { mkdir "$work/$1" && cd "$work/$1"; }

# from_manual LANGUAGE FILE FIRST: writes the first code block in this language to FILE. The lines of its test
# are counted from the one that matches FIRST.
from_manual() {
    awk -v start="\`\`\`$1" 'found && /^```/ { exit } found; $0 == start { found = 1 }' "$root/docs/clients.md" >"$2"
    local lines
    lines=$(sed -n "/$3/,\$p" "$2" | grep -c .) || fail "docs/clients.md has no test in $1"
    [ "$lines" -le $lines_max ] || fail "the test in $1 in docs/clients.md has $lines lines: shorten it to $lines_max"
}

# has_version COMMAND...: fails unless this is the kvorum of Cargo.toml.
has_version() { "$@" --version | grep -F "$version" >/dev/null || fail "$* does not have the version $version"; }

project python
# To install pip into the environment takes seconds. From version 22.3 on, it also works from outside.
pip=(python3 -m pip --python .venv/bin/python)
python3 -m venv --without-pip .venv
if ! "${pip[@]}" --version >/dev/null 2>&1; then
    python3 -m venv .venv
    pip=(.venv/bin/python -m pip)
fi
pip+=(install --quiet --disable-pip-version-check --no-compile)
"${pip[@]}" --no-index --find-links "$files" "kvorum==$version"
"${pip[@]}" pytest==$pytest_version
has_version .venv/bin/kvorum
from_manual python test_manual.py .
cp "$root"/clients/python/tests/*.py .
# The environment is not activated.
.venv/bin/pytest --quiet --strict-markers -W error test_manual.py test_kvorum.py
pass Python

project node
echo '{}' >package.json
# Offline, npm cannot take a package with the same name from a registry.
npm install --save-dev --offline --cache "$work/npm" --no-audit --no-fund --loglevel error \
    "$files/kvorum-$version-any-npm.tgz" "$files/kvorum-$version-$platform-npm.tgz"
has_version node_modules/.bin/kvorum
from_manual js manual.test.mjs .
cp "$root"/clients/node/test/*.js .
node --test-reporter=spec manual.test.mjs
node --test-reporter=spec kvorum.test.js
pass Node.js

project go
# The module must need no download.
export GOPROXY=off GOWORK=off
go mod init example.com/empty 2>/dev/null
# The oldest Go that the manual names.
go mod edit -go=1.24
mkdir third_party
tar -xzf "$files/kvorum-$version-any-go.tar.gz" -C third_party
go mod edit -require=kvorum@v0.0.0 -replace=kvorum=./third_party/kvorum
from_manual go manual_test.go '^func'
sed 's/^package kvorum_test$/package service/' "$root/clients/go/kvorum_test.go" >kvorum_test.go
go mod tidy
grep -qx 'go 1.24' go.mod || fail "the module raises the version of Go: lower it in clients/go/go.mod"
[ "$(go list -m all | wc -l)" -eq 2 ] || fail "the module raises the versions of other modules: remove the requirements of clients/go/go.mod"
PATH=$work/python/.venv/bin:$PATH go test -vet=off -count=1 -timeout=5m .
pass Go
