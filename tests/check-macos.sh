#!/usr/bin/env bash
# Type-checks the program and the crate in clients/rust for Apple silicon, on Linux. It installs a Rust from conda-forge
# in target/, because the standard library for macOS must be that of the compiler. Nothing is linked or run.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
version=1.96.0 target=aarch64-apple-darwin
rust=$PWD/target/macos-rust

[ -d "$rust/lib/rustlib/$target" ] ||
    micromamba create -y -q --no-deps -p "$rust" -c conda-forge \
        "rust=$version" "rust-std-$(uname -m)-unknown-linux-gnu=$version" "rust-std-$target=$version"

# There is no C compiler for macOS, and a check needs no object files.
export RUSTC=$rust/bin/rustc CC_aarch64_apple_darwin=true AR_aarch64_apple_darwin=true
for manifest in Cargo.toml clients/rust/Cargo.toml; do
    cargo check --locked --manifest-path $manifest --target $target --target-dir target/macos
done
