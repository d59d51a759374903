#!/bin/sh
# Builds the last release, or the commits given, from the git history into target/upgrade, and
# upgrades a cluster from each of them. A program that is there already is not built again.
#
#     tests/upgrade.sh [--no-run] [COMMIT…]
set -eu

cd "$(dirname "$0")/.."
runs=yes
[ "${1:-}" != --no-run ] || { runs= && shift; }
[ $# != 0 ] || set -- eaafbf62
out=$PWD/target/upgrade

for commit; do
    commit=$(git rev-parse --short=12 "$commit^{commit}")
    program=$out/kvorum-$commit
    if [ ! -x "$program" ]; then
        tests/copy-dependencies.sh "$out/build"
        rm -rf "$out/source"
        mkdir -p "$out/source"
        # With the current time on all files, cargo does not take them for those of the last build.
        git archive "$commit" | tar -xm -C "$out/source"
        # Many small units pay off only in an incremental build.
        CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false cargo build --locked --bin kvorum \
            --config profile.dev.package.kvorum.codegen-units=16 --manifest-path "$out/source/Cargo.toml" --target-dir "$out/build"
        cp "$out/build/debug/kvorum" "$program"
    fi
    [ -z "$runs" ] || KVORUM_UPGRADE_FROM=$program tests/run.sh upgrade
done
