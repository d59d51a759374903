#!/usr/bin/env bash
# Builds the release of HEAD a second time, in a new clone, and compares the checksums with those that
# packaging/release.sh wrote. Takes as long as a full build.
#
#     packaging/test-reproducible.sh
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
first=$(cd "${CARGO_TARGET_DIR:-target}" && pwd)/release-artifacts
ls "$first"/SHA256SUMS-* >/dev/null || { echo "test-reproducible.sh: run packaging/release.sh first" >&2; exit 1; }

clone=$(mktemp -d)
trap 'rm -rf "$clone"' EXIT
git clone --quiet . "$clone/kvorum"
CARGO_TARGET_DIR=$clone/target "$clone/kvorum/packaging/release.sh"
for sums in "$clone"/target/release-artifacts/SHA256SUMS-*; do
    diff "$first/${sums##*/}" "$sums" || { echo "test-reproducible.sh: the two builds differ" >&2; exit 1; }
done
echo "the two builds are identical"
