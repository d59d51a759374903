#!/usr/bin/env bash
# Tests what packaging/release.sh built for this machine: the static binary and the image in file systems
# that contain nothing else, and the packages on a minimal Debian.
#
#     packaging/test.sh
#
# Needs root, debootstrap, rpm, curl and iproute2. All servers run in a network of their own, and end with
# the script.
set -euo pipefail

fail() {
    echo "test.sh: $*" >&2
    exit 1
}

cd "$(dirname "${BASH_SOURCE[0]}")/.."
mkdir -p "${CARGO_TARGET_DIR:-target}"
target_dir=$(cd "${CARGO_TARGET_DIR:-target}" && pwd)
base=$target_dir/release-debian

if [ "${1:-}" != --isolated ]; then
    [ $# = 0 ] || fail "unexpected argument $1"
    [ "$(id -u)" = 0 ] || fail "not root: chroot and namespaces need it"
    for tool in debootstrap rpm curl ip unshare; do
        command -v $tool >/dev/null || fail "there is no $tool: install it"
    done
    # The base system needs the machine's network. It is kept for the next run.
    if [ ! -e "$base/complete" ]; then
        rm -rf "$base"
        debootstrap --variant=minbase stable "$base" >"$base.log" ||
            fail "debootstrap failed: $(tail -5 "$base.log")"
        touch "$base/complete"
    fi
    exec unshare --mount --net --pid --fork --kill-child --mount-proc packaging/test.sh --isolated
fi
ip link set lo up

version=$(sed -n '/^\[workspace.package\]/,/^$/s/^version = "\(.*\)"/\1/p' Cargo.toml)
arch=$(dpkg --print-architecture)
name=kvorum-$version-linux-$arch
artifact=$target_dir/release-artifacts/$name
staging=$target_dir/release-staging/$name
for file in "$artifact".{tar.gz,deb,rpm} "$artifact-image.tar"; do
    [ -e "$file" ] || fail "there is no $file: run packaging/release.sh first"
done
nfpm=$(find "$target_dir/tools" -name 'nfpm-*')
work=$(mktemp -d "$target_dir/release-test.XXXXXX")
trap 'rm -rf --one-file-system "$work"' EXIT

server=
log=$work/server.log

# start COMMAND...: starts a server.
start() {
    "$@" >"$log" 2>&1 </dev/null &
    server=$!
}

stop() {
    kill "$server"
    wait "$server" || fail "the server failed after SIGTERM: $(tail -5 "$log")"
    server=
}

encode() { printf %s "$1" | base64; }
call() { curl --silent --fail --max-time 5 --data "$2" "http://127.0.0.1:2379/v3/kv/$1"; }

# put KEY VALUE: writes as soon as the server accepts it, at most ten seconds from now.
put() {
    local deadline=$((SECONDS + 10))
    until call put "{\"key\":\"$(encode "$1")\",\"value\":\"$(encode "$2")\"}" >/dev/null; do
        kill -0 "$server" 2>/dev/null || fail "the server ended: $(tail -5 "$log")"
        [ $SECONDS -lt $deadline ] || fail "no put succeeded within ten seconds: $(tail -5 "$log")"
        sleep 0.02
    done
}

# expect KEY VALUE: fails if the key has another value.
expect() {
    call range "{\"key\":\"$(encode "$1")\"}" | grep -qF "\"value\":\"$(encode "$2")\"" ||
        fail "$1 does not have the value $2"
}

passed=0
pass() {
    passed=$((passed + 1))
    echo "ok: $* ($SECONDS s)"
}

# The binary is the only file: no /etc/hosts, /dev, /proc or /tmp.
mkdir "$work/empty"
tar -xzf "$artifact.tar.gz" -C "$work/empty" --strip-components=1 "$name/kvorum"
start chroot "$work/empty" /kvorum
put greeting hello
expect greeting hello
stop
pass "the binary serves in an empty root file system"

mkdir "$work/layout" "$work/image"
tar -xf "$artifact-image.tar" -C "$work/layout"
# The image has one layer.
layer=$(sed 's/.*"Layers":\["\([^"]*\)"\].*/\1/' "$work/layout/manifest.json")
tar -xzf "$work/layout/$layer" -C "$work/image"
in_image=(chroot --userspec=65532:65532 "$work/image")
start "${in_image[@]}" /usr/local/bin/etcd --data-dir=/var/lib/etcd/default.etcd
put greeting hello
"${in_image[@]}" /usr/local/bin/etcdutl version | grep "^etcdutl version" || fail "the image has no etcdutl"
"${in_image[@]}" /usr/local/bin/etcdctl endpoint health 2>&1 | grep "is healthy" || fail "etcdctl in the image reports no healthy endpoint"
stop
pass "the image serves, and etcdctl in it reports a healthy endpoint"

# older PACKAGER: builds a package with an older version and the same files.
older() {
    STAGING=$staging VERSION=0.0.1 ARCH=$arch "$nfpm" package \
        --config packaging/nfpm.yaml --packager "$1" --target "$work/older.$1" >/dev/null
}

# start_unit ROOT: starts what the systemd unit starts. There is no systemd in the chroot.
start_unit() {
    local unit=$1/usr/lib/systemd/system/kvorum.service user variables=()
    value() { sed -n "s/^$1=-\?//p" "$unit"; }
    user=$(value User)
    mapfile -t variables < <(value Environment; grep '^[A-Z]' "$1$(value EnvironmentFile)")
    start chroot --userspec="$user:$user" "$1" /usr/bin/env --ignore-environment "${variables[@]}" "$(value ExecStart | cut -d' ' -f1)"
}

# test_package KIND INSTALL REMOVE: installs, upgrades and removes a package. INSTALL and REMOVE are
# functions that get the root directory first.
test_package() {
    local kind=$1 install=$2 remove=$3 root=$work/$1 started
    cp -a "$base" "$root"
    older "$kind"
    cp "$artifact.$kind" "$work/older.$kind" "$root/"

    started=$SECONDS
    "$install" "$root" "/older.$kind" >"$log.$kind" 2>&1 || fail "the $kind package cannot be installed: $(cat "$log.$kind")"
    start_unit "$root"
    put greeting "from $kind"
    [ $((SECONDS - started)) -le 10 ] || fail "the first put took longer than ten seconds"
    [ "$(stat -c %a "$root/var/lib/kvorum")" = 700 ] || fail "others can read /var/lib/kvorum"
    [ "$(stat -c %a "$root/etc/default/kvorum")" = 600 ] || fail "others can read /etc/default/kvorum"
    [ -d "$root/var/lib/kvorum/member" ] || fail "the data is not in /var/lib/kvorum"
    for command in kvorum etcdctl; do
        grep -q "^complete .* $command\$" "$root/usr/share/bash-completion/completions/$command" ||
            fail "the $kind package has no completion for $command"
    done
    pass "$kind: first put after the installation"
    stop

    echo "ETCD_LOG_LEVEL=debug" >>"$root/etc/default/kvorum"
    "$install" "$root" "/$name.$kind" >"$log.$kind" 2>&1 || fail "the $kind package cannot be upgraded: $(cat "$log.$kind")"
    grep -q ETCD_LOG_LEVEL=debug "$root/etc/default/kvorum" || fail "the upgrade replaced /etc/default/kvorum"
    start_unit "$root"
    put after "the upgrade"
    expect greeting "from $kind"
    pass "$kind: the upgrade keeps data and settings"
    stop

    "$remove" "$root" >"$log.$kind" 2>&1 || fail "the $kind package cannot be removed: $(cat "$log.$kind")"
    [ ! -e "$root/usr/bin/kvorum" ] || fail "/usr/bin/kvorum is still there"
    "$install" "$root" "/$name.$kind" >"$log.$kind" 2>&1 || fail "the $kind package cannot be installed again: $(cat "$log.$kind")"
    start_unit "$root"
    put again "$kind"
    expect greeting "from $kind"
    pass "$kind: the removal keeps the data"
    stop
}

# test_beside_etcd KIND INSTALL DATA_DIR: installs a package on a machine with data of etcd.
test_beside_etcd() {
    local kind=$1 install=$2 root=$work/$1-etcd
    cp -a "$base" "$root"
    mkdir -p "$root$3/member" "$root/run/systemd/system"
    # There is no systemd in the chroot, so this records what it would be asked to do.
    printf '#!/bin/sh\necho "$*" >>/systemctl.log\n' >"$root/usr/bin/systemctl"
    chmod +x "$root/usr/bin/systemctl"
    cp "$artifact.$kind" "$root/"
    "$install" "$root" "/$name.$kind" >"$log.$kind" 2>&1 || fail "the $kind package cannot be installed: $(cat "$log.$kind")"
    grep -qF "cp -r $3/member " "$log.$kind" || fail "the $kind package does not say how to use etcd's data"
    ! grep -E 'start|preset|enable' "$root/systemctl.log" || fail "the $kind package starts or enables the service"
    [ -z "$(find "$root/etc/systemd" -name kvorum.service)" ] || fail "the $kind package enables the service"
    pass "$kind: the service stays disabled beside data of etcd"
}

install_deb() { chroot "$1" dpkg --install "$2"; }
remove_deb() { chroot "$1" dpkg --purge kvorum; }
# The scripts run in the root, with Debian's sh and useradd.
install_rpm() { rpm --root "$1" --nodeps --upgrade "$1$2"; }
remove_rpm() { rpm --root "$1" --erase kvorum; }

test_package deb install_deb remove_deb
test_package rpm install_rpm remove_rpm
test_beside_etcd deb install_deb /var/lib/etcd/default
test_beside_etcd rpm install_rpm /var/lib/etcd/default.etcd

echo "$passed passed, 0 failed"
