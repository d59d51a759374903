#!/usr/bin/env bash
# Type-checks the program, the unit tests that .github/workflows/build.yml runs on macOS, and the crate in clients/rust
# for Apple silicon, on Linux. Every warning is an error. It installs a Rust from conda-forge in target/, because the
# standard library for macOS must be that of the compiler. Nothing is linked or run.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
version=1.96.0 target=aarch64-apple-darwin
rust=$PWD/target/macos-rust

[ -d "$rust/lib/rustlib/$target" ] ||
    micromamba create -y -q --no-deps -p "$rust" -c conda-forge \
        "rust=$version" "rust-std-$(uname -m)-unknown-linux-gnu=$version" "rust-std-$target=$version"

# There is no C compiler for macOS, and a check needs no object files.
export RUSTC=$rust/bin/rustc CC_aarch64_apple_darwin=true AR_aarch64_apple_darwin=true
export RUSTFLAGS="-D warnings"
check() { cargo check --locked --keep-going --target $target --target-dir target/macos "$@"; }
# This profile checks each target with its unit tests. The program has no `cfg(not(test))`, so it needs no second check.
check --workspace --lib --bins --profile test
check --manifest-path clients/rust/Cargo.toml
