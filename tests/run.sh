#!/usr/bin/env bash
# Runs a group of tests, and prints the time of each test.
#
#     tests/run.sh test [FILTER…]      the tests that are not ignored, as `cargo test --workspace` does
#     tests/run.sh RECIPE [FILTER…]    the ignored tests whose reason ends with `just RECIPE`
#
# The recipes of the justfile build what a group needs, and then call this script.
set -euo pipefail

if [ "$1" != --program ]; then
    cd "$(dirname "${BASH_SOURCE[0]}")/.."
    group=$1 targets=()
    shift
    [[ " $*" != *" -"* ]] || { echo "error: give only parts of names. RUST_TEST_NOCAPTURE=1 shows the output" >&2 && exit 2; }
    if [ "$group" != test ]; then
        targets=(--tests)
        # These tests have more data or start other programs, so fewer of them run at once.
        export RUST_TEST_THREADS=${RUST_TEST_THREADS:-4}
    fi
    log=$(mktemp)
    trap 'rm "$log"' EXIT
    # cargo calls this script again for each test program. A runner for the host replaces one that the user has set.
    runner="target.'$(rustc -vV | sed -n 's/^host: //p')'.runner=['$PWD/tests/run.sh','--program','$group']"
    cargo test --workspace --no-fail-fast "${targets[@]}" --config "$runner" -- "$@" | tee "$log"
    passed=$(awk '/^test result: ok/ { sum += $4 } END { print sum + 0 }' "$log")
    [ "$passed" = 0 ] || { echo "tests that passed: $passed" && exit; }
    grep '^test .* ignored, ' "$log" >&2 || true
    echo "error: no test has run: check the filter. \`just test FILTER\` names the group of an ignored test" >&2
    exit 1
fi

group=$2 program=$3
shift 3
# Only a nightly Rust, or this variable, lets a test program print times.
timed=(env RUSTC_BOOTSTRAP=1 "$program" -Zunstable-options --report-time)
[ "$group" != test ] || exec "${timed[@]}" "$@"

list=$("$program" --list --ignored "$@")
mapfile -t ignored < <(sed -n 's/: test$//p' <<<"$list")
[ ${#ignored[@]} -gt 0 ] || exit 0
# A list has no reasons. A run of only the ignored tests prints them, and runs nothing.
reasons=$("$program" --exact "${ignored[@]}")
mapfile -t chosen < <(sed -n "s/^test \([^ ]*\) .*: just $group\$/\1/p" <<<"$reasons")
[ ${#chosen[@]} = 0 ] || exec "${timed[@]}" --ignored --exact "${chosen[@]}"
