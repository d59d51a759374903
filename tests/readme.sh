#!/usr/bin/env bash
# Runs the commands of README.md: uses one member, then kills the leader of three. `cargo test` runs the
# README's Rust example, tests/clients.sh its other examples and installs, and packaging/test.sh the packages.
#
#     tests/readme.sh            in a new clone of HEAD, where it also installs kvorum with cargo
#     tests/readme.sh PROGRAM    with this program in the place of `cargo run --release`; builds nothing
#
# Needs root, because the servers run in a network of their own.
set -euo pipefail
[ $# != 1 ] || [ "$1" = --isolated ] || README_PROGRAM=$(realpath -e "$1")
export README_PROGRAM=${README_PROGRAM:-}
cd "$(dirname "${BASH_SOURCE[0]}")/.."
root=$PWD work=$PWD/target/readme
export CARGO_TARGET_DIR=$work/build CARGO_INSTALL_ROOT=$work/installed
export PATH=$CARGO_INSTALL_ROOT/bin:$PATH

fail() {
    echo "readme.sh: $*" >&2
    exit 1
}

# from_readme PATTERN: prints the commands of the README that match.
from_readme() { grep -o -- "$1" "$work/clone/README.md" || fail "README.md has no command like $1"; }

if [ "${1:-}" != --isolated ]; then
    [ $# -le 1 ] || fail "unexpected argument $2"
    [ "$(id -u)" = 0 ] || fail "not root: a network namespace needs it"
    rm -rf "$work/clone" "$CARGO_INSTALL_ROOT"
    git clone --quiet "$root" "$work/clone"
    cd "$work/clone"
    if [ -n "$README_PROGRAM" ]; then
        mkdir -p "$CARGO_INSTALL_ROOT/bin"
        ln -s "$README_PROGRAM" "$CARGO_INSTALL_ROOT/bin/kvorum"
    else
        $(from_readme 'cargo install [^`]*--path \.') --quiet
        "$CARGO_INSTALL_ROOT/bin/kvorum" --version | grep -q '^etcd Version' || fail "the installed kvorum does not run"
        cargo build --quiet --release
    fi
    ln -s kvorum "$CARGO_INSTALL_ROOT/bin/etcdctl"
    # All servers end with the first process of the namespace.
    exec unshare --net --pid --fork --kill-child --mount-proc "$root/tests/readme.sh" --isolated
fi
ip link set lo up
cd "$work/clone"

wait_until_healthy() {
    etcdctl --command-timeout=60s --endpoints="$1" endpoint health || fail "no healthy server: $(tail -5 "$work/log")"
}

# runs PATTERN: the README's commands that start a server.
runs() { from_readme "$1" | sed "${README_PROGRAM:+s/^cargo run --release\( --\)\?/kvorum/}"; }

single=$(runs '^cargo run --release  ')
$single >"$work/log" 2>&1 &
wait_until_healthy 127.0.0.1:2379
expected=$(sed -n '/^```console/,/^```$/p' README.md | grep -v '^```')
found=$(sed -n 's/^\$ //p' <<<"$expected" | while read -r command; do echo "\$ $command" && $command; done)
[ "$found" = "$expected" ] || fail "the output differs from README.md: $found"
kill $!
wait $! || fail "the server failed after SIGTERM: $(tail -5 "$work/log")"

members=$(runs '^cargo run --release -- .*')
while read -r member; do
    $member >>"$work/log" 2>&1 &
done <<<"$members"
wait_until_healthy 127.0.0.1:2379,127.0.0.1:22379,127.0.0.1:32379
kill_leader=$(from_readme '^config/kill-leader.sh.*')
$kill_leader

schedule=$(from_readme '^kvorum test-cluster .*--schedule .*')
bash -ec "$schedule" || fail "failed: $schedule"
script=$(sed -n '/^kvorum test-cluster .*--output/,/^kill/p' README.md)
[ -n "$script" ] && bash -ec "$script; wait" || fail "the README's script with kvorum test-cluster failed"
echo "the commands of README.md work"
