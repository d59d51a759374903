#!/usr/bin/env bash
# Tests packaging/set_repository.py on a copy of the tracked files. Then it adds the renamed Go module to an
# empty project with `go get`, and starts a server with it.
#
#     tests/set-repository.sh BINARY
#
# Needs git, Go and Python 3.11. It uses no network: the Go module proxy is a directory.
set -euo pipefail

address=example.com/owner/my-store
url=https://$address
module=$address/clients/go

fail() {
    echo "set-repository.sh: $*" >&2
    exit 1
}
pass() { echo "ok: $* ($SECONDS s)"; }

[ $# = 1 ] || fail "give one argument: a kvorum binary"
[ -f "$1" ] || fail "there is no $1: build it first"
for tool in git go python3; do
    command -v $tool >/dev/null || fail "there is no $tool: install it"
done
KVORUM=$(cd "$(dirname "$1")" && pwd)/$(basename "$1")
export KVORUM
unset KVORUM_TEST_CLUSTER
cd "$(dirname "${BASH_SOURCE[0]}")/.."
grep -qx 'module kvorum' clients/go/go.mod ||
    fail "the address of the repository is already set: delete this test, and its line in the justfile"
gofmt=$(go env -C clients/go GOROOT)/bin/gofmt
# A shim of a version manager takes longer than the script.
python=$(python3 -c 'import sys, tomllib; print(sys.executable)') || fail "Python is older than 3.11: install a newer one"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

mkdir "$work/copy"
git ls-files | grep -vxFf <(git ls-files --deleted; echo) | tar -cf - -T - | tar -xf - -C "$work/copy"
cd "$work/copy"
# A git hook sets variables that name the original repository.
# shellcheck disable=SC2046
unset $(git rev-parse --local-env-vars)
git init --quiet
git add --force .

set_repository() { "$python" packaging/set_repository.py "$1"; }

# refuses ADDRESS CAUSE
refuses() {
    ! set_repository "$1" 2>"$work/error" || fail "'$1' is accepted"
    grep -q "$2" "$work/error" || fail "the error for '$1' does not name '$2': $(cat "$work/error")"
    ! grep -q secret "$work/error" || fail "the error for '$1' shows the password"
    git diff --quiet || fail "'$1' is refused, but files have changed"
}

refuses "" "host name"
refuses owner/kvorum "host name"
refuses "https://user:secret@$address" credentials
refuses "git@example.com:secret@$address" credentials
refuses "http://$address" scheme
refuses https://example.com:8443/owner/kvorum port
refuses https://example.com/owner "an owner and a name"
refuses "$url/tree/main" "an owner and a name"
refuses "$url?tab=readme" letters
refuses https://example.com/../kvorum letters
pass "wrong addresses are refused"

set_repository "$url" >/dev/null
git add --update
for form in "$url" " 'HTTPS://Example.COM/owner/my-store.git/' " "$address/" git@example.com:owner/my-store.git "ssh://git@$address"; do
    set_repository "$form" || fail "'$form' is not taken for $url"
    git diff --exit-code || fail "a second run, with '$form', changes files"
done
refuses https://example.com/other/kvorum "another address"
pass "a second run changes nothing"

! git grep -n REPOSITORY_URL -- '*.md' ':!packaging/README.md' || fail "the manual still has the token"
! git grep -n "^\`$url\`" -- '*.md' || fail "the manual still explains the token"
old='^(import |[[:space:]]+)"kvorum"$|[ "`]kvorum/(controlplane|internal|\.\.\.)|(require|replace)="?kvorum|kvorum => \.|[[:space:]]kvorum v0\.0\.0'
! git grep -nIE "$old" -- ':!CHANGELOG.md' ':!packaging/README.md' ':!packaging/set_repository.py' ':!tests/set-repository.sh' ||
    fail "these lines still have the old name of the Go module"
git grep -qF "go get $module@latest" docs/installation.md || fail "docs/installation.md has no line with go get"
git ls-files '*Cargo.toml' '*pyproject.toml' '*package.json' | "$python" -c '
import json, pathlib, sys, tomllib

url = sys.argv[1]
for name in sys.stdin.read().splitlines():
    text = pathlib.Path(name).read_text()
    if name.endswith(".json"):
        package = json.loads(text)
        is_set = package.get("repository") == {"type": "git", "url": f"git+{url}.git"}
    elif name.endswith("Cargo.toml"):
        package = tomllib.loads(text).get("package", {})
        is_set = package.get("repository") == url
    else:
        package = tomllib.loads(text).get("project", {})
        is_set = package.get("urls", {}).get("Repository") == url
    assert is_set == (package.get("name") in ("kvorum", "kvorum-kubernetes", "kvorum-member", "kvorum-server", "kvorum-testing")), name
' "$url" || fail "a manifest is wrong"
"$gofmt" -d clients/go examples || fail "gofmt fails"
[ -z "$("$gofmt" -l clients/go examples)" ] || fail "gofmt would change files"
export GOPROXY=file://$work/proxy GONOPROXY=none GOSUMDB=off GOWORK=off
for file in $(git grep -lF "$module" '*go.mod'); do
    go mod edit -print "$file" | diff "$file" - || fail "go would change $file"
done
pass "the manual, the manifests and the Go files have the address"

versions=$work/proxy/$module/@v
mkdir -p "$versions" "$work/project"
echo v0.1.0 >"$versions/list"
echo '{"Version": "v0.1.0"}' >"$versions/v0.1.0.info"
cp clients/go/go.mod "$versions/v0.1.0.mod"
git archive --prefix="$module@v0.1.0/" --output="$versions/v0.1.0.zip" "$(git write-tree):clients/go"
cat >"$work/project/start_test.go" <<EOF
package service

import ("testing"; "$module")

func TestStart(t *testing.T) { kvorum.StartServer(t, kvorum.Options{}).Put(t, "greeting", "hello") }
EOF
cd "$work/project"
# The toolchain that runs gofmt, because another one would be downloaded into the empty cache.
export PATH=${gofmt%/*}:$PATH GOMODCACHE=$work/modules GOFLAGS="${GOFLAGS:-} -modcacherw"
go mod init example.com/empty 2>/dev/null
go get "$module@latest"
go mod tidy
go test -vet=off -count=1 -timeout=2m .
pass "go get works, and a test with the module passes"
