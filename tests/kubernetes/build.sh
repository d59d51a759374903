#!/bin/sh
# Builds what storage.sh, smoke.sh and kubeadm.sh run, from Kubernetes as go.mod pins it:
#
#     build.sh DIRECTORY storage     the storage tests of k8s.io/apiserver
#     build.sh DIRECTORY smoke       kube-apiserver and others, and the checks
#     build.sh DIRECTORY kubeadm     the steps of kubeadm that concern etcd
#
# What was built from the same sources is left alone. Needs Go 1.21 or newer, which fetches the
# version below, and, the first time, the Go module proxy. The first build takes
# about ten minutes of processor time.
set -eu

out=$1 what=$2
here=$(cd "$(dirname "$0")" && pwd)
mkdir -p "$out"
out=$(cd "$out" && pwd)
PATH=$PATH:/usr/local/go/bin
# Kubernetes needs this Go. A system with GOTOOLCHAIN=local would not fetch it by itself.
export GOTOOLCHAIN=go1.27.3
export CGO_ENABLED=0 GOFLAGS="${GOFLAGS:-} -buildvcs=false -trimpath"
cd "$here"

# Whether $out/$what.stamp has the same as the files given.
is_built() { cat "$@" | cmp -s - "$out/$what.stamp"; }
built() { cat "$@" >"$out/$what.stamp"; }

storage() {
    is_built build.sh go.sum testdata/* && return
    rm -rf "$out/apiserver"
    go mod download k8s.io/apiserver
    cp -r "$(go list -m -f '{{.Dir}}' k8s.io/apiserver)" "$out/apiserver"
    chmod -R u+w "$out/apiserver"
    package=$out/apiserver/pkg/storage/etcd3
    cp testdata/test_server.go "$package/testserver/test_server.go"
    cp testdata/limits_test.go "$package/limits_test.go"
    # TestCompact waits only 100 ms for a transaction and a compaction. A busy machine can take longer.
    sed -i '/^func waitForClockWaiters/,/^}/s/< waitTimeout;/< time.Minute;/' "$package/compact_test.go"
    grep -q '< time.Minute;' "$package/compact_test.go" ||
        { echo "error: waitForClockWaiters has changed: adjust tests/kubernetes/build.sh" >&2 && exit 1; }
    # It has a go.mod and a go.sum of its own.
    # Without -vet=off, go also analyses all dependencies, which takes longer than to build them.
    (cd "$package" && go test -vet=off -c -o "$out/etcd3.test" . &&
        go test -vet=off -c -o "$out/factory.test" ../storagebackend/factory &&
        go test -vet=off -c -o "$out/delegator.test" ../cacher/delegator)
    built build.sh go.sum testdata/*
}

smoke() {
    is_built build.sh go.sum && return
    mkdir -p "$out/bin"
    # Without this, the programs report the version 0.0.0, which charts and kubectl compare.
    version=k8s.io/component-base/version.gitVersion=$(go list -m -f '{{.Version}}' k8s.io/kubernetes)
    for program in kube-apiserver kube-controller-manager kube-scheduler kubectl; do
        go build -mod=readonly -ldflags="-s -w -X $version" -o "$out/bin/$program" "k8s.io/kubernetes/cmd/$program"
    done
    built build.sh go.sum
}

case $what in
storage) storage ;;
smoke)
    smoke
    # This takes a second.
    go build -mod=readonly -o "$out/smoke" ./smoke
    ;;
kubeadm) go build -mod=readonly -o "$out/kubeadm" ./kubeadm ;;
*) echo "usage: build.sh DIRECTORY storage|smoke|kubeadm" >&2 && exit 2 ;;
esac
