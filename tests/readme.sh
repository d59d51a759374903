#!/usr/bin/env bash
# Builds and installs kvorum in a new clone of HEAD with the README's commands, and runs a guide with it.
# `cargo test` runs the README's Rust example, tests/clients.sh its other installs, and packaging/test.sh the packages.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
work=$PWD/target/readme
export CARGO_TARGET_DIR=$work/build CARGO_INSTALL_ROOT=$work/installed

rm -rf "$work/clone" "$CARGO_INSTALL_ROOT"
git clone --quiet . "$work/clone"
cd "$work/clone"
install=$(grep -o 'cargo install [^`]*--path \.' README.md)
$install --quiet
$(grep -o '^cargo run.*' README.md) --quiet -- --version
tests/manual.py "$CARGO_INSTALL_ROOT/bin/kvorum" docs/backup.md
