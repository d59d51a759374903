#!/usr/bin/env bash
# Installs the packages for Python, Node.js and Go into empty projects outside the checkout. In each one, it
# runs the tests that the manual shows, and the package's own tests.
#
#     tests/clients.sh BINARY       builds the packages with this kvorum
#     tests/clients.sh DIRECTORY    takes them from the files of packaging/release.sh
#     tests/clients.sh --git        installs HEAD with the commands of docs/installation.md, and also tests Rust and Java
#
# Needs Python 3.10 with venv, Node.js 18 with npm, and Go. It downloads pytest and an etcd client for each.
# --git also needs kube-apiserver and kubectl.
set -euo pipefail

pytest_version=9.2.0

fail() {
    echo "clients.sh: $*" >&2
    exit 1
}
pass() { echo "ok: $* ($SECONDS s)"; }

[ $# = 1 ] || fail "give one argument: a kvorum binary, the directory of a release, or --git"
from_git=
[ "$1" != --git ] || { from_git=yes && set -- .; }
[ -e "$1" ] || fail "there is no $1: build it first"
for tool in python3 node npm go; do
    command -v $tool >/dev/null || fail "there is no $tool: install it"
done
given=$(cd "$(dirname "$1")" && pwd)/$(basename "$1")
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
version=$(sed -n '/^\[workspace.package\]/,/^$/s/^version = "\(.*\)"/\1/p' "$root/Cargo.toml")
platform=$(go env GOHOSTOS)-$(go env GOHOSTARCH)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# Each package must find its own binary.
unset KVORUM KVORUM_TEST_CLUSTER KVORUM_TEST_ENDPOINTS

files=$given
if [ -n "$from_git" ]; then
    # The build must not use protoc.
    export PROTOC=$work/no-protoc CARGO_INSTALL_ROOT=$work/installed
elif [ -f "$given" ]; then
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

# block FILE LANGUAGE TEXT: prints the code block of a document that has this text.
block() {
    awk -v start="\`\`\`$2" -v text="$3" '
        inside && /^```/ { inside = 0; if (index(code, text)) { printf "%s", code; found = 1; exit } }
        inside { code = code $0 "\n" }
        $0 == start { inside = 1; code = "" }
        END { exit !found }' "$root/$1" || fail "$1 has no code in $2 with $3"
}

# as_in_manual START: runs the command in the table of docs/installation.md that begins so, with the address of this clone.
as_in_manual() {
    local command began=$SECONDS
    command=$(grep '^|' "$root/docs/installation.md" | grep -o "\`$1[^\`]*" | cut -c2-) || fail "docs/installation.md has no command like $1"
    bash -ec "$(sed -E "s#REPOSITORY_URL|https://[^ ]*#file://$root#" <<<"$command")"
    pass "$command takes $((SECONDS - began)) s"
}

# times_out COMMAND...: this test must fail with etcd's error.
times_out() {
    ! "$@" >"$work/output" 2>&1 || fail "$* passes without retries"
    grep -q 'request timed out\|Service Unavailable\|: Timeout' "$work/output" || fail "$* does not time out: $(cat "$work/output")"
}

# first_test FILE COMMAND...: the test in this file must fail without retries, and pass with them.
first_test() {
    times_out "${@:2}"
    sed -i.old -E 's/((RETRIES|retries).* = )0/\13/' "$1"
    "${@:2}"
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
if [ -n "$from_git" ]; then
    python3 -m venv .venv
    PATH=$PWD/.venv/bin:$PATH as_in_manual 'pip install git'
    "${pip[@]}" maturin
    (cd "$root" && "$OLDPWD/.venv/bin/maturin" sdist --out "$OLDPWD")
    tar -xzf "kvorum-$version.tar.gz"
    cargo metadata --locked --format-version=1 --manifest-path "kvorum-$version/Cargo.toml" >/dev/null
else
    "${pip[@]}" --no-index --find-links "$files" "kvorum==$version"
fi
"${pip[@]}" pytest==$pytest_version etcd3gw==2.8.0 pytest-timeout==2.4.0 pytest-xdist==3.9.0 testtools==2.9.2
has_version .venv/bin/kvorum
# The environment is not activated.
pytest=(.venv/bin/pytest --quiet --strict-markers -W error)
block docs/clients.md python RETRIES >test_leader.py
first_test test_leader.py "${pytest[@]}" test_leader.py
{
    block docs/clients.md python 'scope="session"'
    echo '@pytest.mark.parametrize("_", [1, 2])
def test_after_a_kill(server, _):
    assert server.get("/config/mode") == "test"
    server.put("/config/mode", "changed")
    server.kill("leader")'
} >test_shared.py
cp "$root"/clients/python/tests/*.py .
"${pytest[@]}" test_shared.py test_kvorum.py test_pytest.py
pass Python

project node
echo '{}' >package.json
export npm_config_audit=false npm_config_fund=false npm_config_loglevel=error
npm install etcd3@1.1.2
if [ -n "$from_git" ]; then
    as_in_manual printf
else
    npm install --save-dev "$files/kvorum-$version-any-npm.tgz" "$files/kvorum-$version-$platform-npm.tgz"
    # The lock file lacks the binaries of the other platforms.
    npm ci --dry-run >/dev/null
fi
has_version node_modules/.bin/kvorum
# As Yarn runs it.
has_version node node_modules/.bin/kvorum
block docs/clients.md js RETRIES >leader.test.mjs
first_test leader.test.mjs node --test-reporter=spec leader.test.mjs
cp "$root"/clients/node/test/*.js .
node --test-reporter=spec kvorum.test.js
pass Node.js

project go
export GOWORK=off
go mod init example.com/empty 2>/dev/null
# The oldest Go that the manual names.
go mod edit -go=1.24
if [ -n "$from_git" ]; then
    as_in_manual 'cargo install --locked --git'
    export PATH=$CARGO_INSTALL_ROOT/bin:$PATH
    as_in_manual '\(git clone\|go get\)'
else
    export PATH=$work/python/.venv/bin:$PATH
    mkdir third_party
    tar -xzf "$files/kvorum-$version-any-go.tar.gz" -C third_party
    go mod edit -require=kvorum@v0.0.0 -replace=kvorum=./third_party/kvorum
fi
sed 's/^package kvorum_test$/package service/' "$root/clients/go/kvorum_test.go" >kvorum_test.go
# The module must need no download.
GOPROXY=off go mod tidy
grep -qx 'go 1.24' go.mod || fail "the module raises the version of Go: lower it in clients/go/go.mod"
[ "$(go list -m all | wc -l)" -eq 2 ] || fail "the module raises the versions of other modules: remove the requirements of clients/go/go.mod"
go test -vet=off -count=1 -timeout=5m .
rm kvorum_test.go
block docs/clients.md go 'const retries' >leader_test.go
# The versions of the example, which are compiled already.
go get "$(grep -m1 -o 'go.etcd.io/etcd/client/v3 .*' "$root/examples/go/go.mod" | tr ' ' @)"
go mod tidy
first_test leader_test.go go test -vet=off -count=1 -timeout=5m .
pass Go

[ -n "$from_git" ] || exit 0
"$root/tests/java.sh" "$CARGO_INSTALL_ROOT/bin/kvorum"
pass Java

project rust
cargo init --quiet --lib --name service
as_in_manual 'cargo add --dev kvorum '
cargo add --dev tokio --features macros
block docs/embedding.md toml patch | sed -E "s#REPOSITORY_URL|https://[^\"]*#file://$root#" >>Cargo.toml
mkdir tests
block docs/clients.md rust RETRIES >tests/leader.rs
first_test tests/leader.rs cargo test --test leader
pass Rust

# The newest versions that the guide allows. tests/manual.py runs it with those of the example.
project operator
mkdir src tests
block docs/kube-rs.md toml '[package]' | grep -v '^kvorum-kubernetes' >Cargo.toml
cp "$root/examples/operator/src/lib.rs" src
cp "$root/examples/operator/tests/operator.rs" tests
block docs/kube-rs.md diff generate_name | patch -R src/lib.rs
as_in_manual 'cargo add --dev kvorum-kubernetes'
! cargo test lost_response >"$work/output" 2>&1 || fail "the operator passes with its bug"
grep -q 'failed: a widget must have one ConfigMap' "$work/output" || fail "the test does not find the bug: $(cat "$work/output")"
cp "$root/examples/operator/src/lib.rs" src
cargo test
pass "an operator in Rust"
