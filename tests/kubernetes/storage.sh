#!/bin/sh
# Runs Kubernetes' own storage tests against a server, kvorum or another program that takes etcd's
# flags: storage.sh SERVER [flags of go test, such as -test.run=TestWatch]
# Prints the tests that fail with their output, and "N passed, N failed".
set -eu

server=$(readlink -f "$1")
shift
here=$(cd "$(dirname "$0")" && pwd)
"$here/build.sh" "$here/../../target/kubernetes" storage
built=$(cd "$here/../../target/kubernetes" && pwd)
export KVORUM_TEST_BINARY="$server"

log=$built/storage.log status=0
# Each runs where its package is, as `go test` does it.
: >"$log"
run() {
    package=$1 && shift
    (cd "$built/apiserver/pkg/storage/$package" &&
        "$built/$(basename "$package").test" -test.v -test.timeout=10m "$@" >>"$log" 2>&1) || status=1
}
run etcd3 "$@"
run storagebackend/factory "$@"
# This one compares the watch cache and its store with a model. The others of its package test only the cache.
run cacher/delegator -test.run='^TestCorrectness$' "$@"
awk '
    /^=== / { test = $3; next }
    /^ *--- FAIL: / { failed++; printf "%s\n%s", $0, output[$3]; next }
    /^ *--- PASS: / { passed++; next }
    /^ / { output[test] = output[test] substr($0, 1, 500) "\n" }
    /^panic: / { stack = 40 }
    stack-- > 0
    END { printf "%d passed, %d failed\n", passed, failed; exit !passed }
' "$log" || status=1
[ $status = 0 ] || echo "log: $log"
exit $status
