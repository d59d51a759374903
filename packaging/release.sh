#!/usr/bin/env bash
# Builds the files of a release for one Rust target, and writes them to target/release-artifacts/.
#
#     packaging/release.sh [TARGET]
#
# The default target is this machine; on Linux, a static binary for it. Linux gets an archive, packages
# for Debian and RPM, and a container image. macOS gets an archive. Every target gets packages for Python,
# Node.js and Go, a software bill of materials and SHA-256 checksums.
#
# The script needs Rust, a C compiler and Python 3.9. On Linux it also needs Go 1.25 for nfpm, which
# writes the packages.
#
# A binary for Linux contains glibc, and is built on Linux with glibc's static library (Debian: libc6-dev).
#
# Another processor or system needs Rust's target and a C compiler for it: for Linux, GCC (Debian:
# crossbuild-essential-arm64 or -amd64), and for macOS, zig (`pip install cargo-zigbuild ziglang`). A kvorum for
# this machine then writes the man page and the completions. It is built too, unless $HOST_KVORUM names one.
#
# Two runs on one commit with the same tools write the same bytes, in any directory.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

nfpm_version=v2.46.3

fail() {
    echo "release.sh: $*" >&2
    exit 1
}

case ${1:-} in
-*) fail "unknown flag $1: the only argument is a Rust target such as aarch64-unknown-linux-gnu" ;;
esac
[ $# -le 1 ] || fail "expected at most one target, got $#"
command -v cargo >/dev/null || fail "there is no cargo: install a Rust toolchain"
command -v python3 >/dev/null || fail "there is no python3: install it"

host=$(rustc -vV | sed -n 's/^host: //p')
target=${1:-$host}
case $target in
x86_64-*) arch=amd64 ;;
aarch64-*) arch=arm64 ;;
*) fail "there are no releases for $target: choose a target for x86_64 or aarch64" ;;
esac
case $target in
*-unknown-linux-gnu) system=linux ;;
*-apple-darwin) system=darwin ;;
*) fail "there are no releases for $target: choose a target that ends with unknown-linux-gnu or apple-darwin." \
    "The binary for Linux is static, so it also runs on systems with musl" ;;
esac
[[ $system = darwin || $host = *-linux-gnu ]] || fail "a release for Linux needs a Linux with glibc: build it there"
build=build
if [[ $target != "$host" && $system = linux ]]; then
    compiler=${target%%-*}-linux-gnu-gcc
    command -v "$compiler" >/dev/null || fail "there is no $compiler: install it (Debian: crossbuild-essential-$arch)"
    export "CARGO_TARGET_$(tr a-z- A-Z_ <<<"$target")_LINKER=$compiler"
elif [ "$target" != "$host" ]; then
    build=zigbuild
    command -v cargo-zigbuild >/dev/null || fail "there is no C compiler for $target: run pip install cargo-zigbuild ziglang"
fi
[ -d "$(rustc --print target-libdir --target "$target")" ] ||
    fail "Rust's standard library for $target is missing: run rustup target add $target"

version=$(sed -n '/^\[workspace.package\]/,/^$/s/^version = "\(.*\)"/\1/p' Cargo.toml)
commit=$(git rev-parse HEAD) || fail "the release contains the ID of its commit: run this in a git clone"
[ -z "$(git status --porcelain)" ] ||
    echo "release.sh: warning: the release contains changes that are not committed" >&2
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct)
export SOURCE_DATE_EPOCH

# Build outside of the source tree if CARGO_TARGET_DIR says so.
mkdir -p "${CARGO_TARGET_DIR:-target}"
target_dir=$(cd "${CARGO_TARGET_DIR:-target}" && pwd)
export CARGO_TARGET_DIR=$target_dir
artifacts=$target_dir/release-artifacts
name=kvorum-$version-$system-$arch
# The contents of the archive and of the packages.
staging=$target_dir/release-staging/$name
rm -rf "$staging"
mkdir -p "$artifacts" "$staging"

binary=$target_dir/$target/dist/kvorum
runnable=$binary
if [ "$target" != "$host" ]; then
    runnable=${HOST_KVORUM:-$target_dir/debug/kvorum}
    [ -n "${HOST_KVORUM:-}" ] || cargo build --locked --bin kvorum
fi

# Replace the directories of this machine in the binary. aws-lc is written in C.
cargo_home=$(cd "${CARGO_HOME:-$HOME/.cargo}" && pwd)
mappings=("$cargo_home=/cargo" "$PWD=/kvorum" "$target_dir=/target")
export RUSTFLAGS="${mappings[*]/#/--remap-path-prefix=}"
export CFLAGS="${mappings[*]/#/-ffile-prefix-map=}"
case $target in
# The oldest macOS that the binary runs on, as in the tag of the wheel. Without it, C code is built for
# the version of this machine.
*-darwin) export MACOSX_DEPLOYMENT_TARGET=11.0 ;;
*-gnu)
    # The getrandom crate would look for its function in a shared library, and then use /dev/urandom.
    RUSTFLAGS+=' -C target-feature=+crt-static --cfg getrandom_backend="linux_getrandom"'
    ;;
esac
if [[ $system = darwin && $host != *-darwin && -z ${SDKROOT:-} ]]; then
    # zig has macOS's C library, but no frameworks. These files only name them, and macOS finds their symbols
    # when the binary starts.
    for framework in CoreFoundation Security SystemConfiguration; do
        mkdir -p "$target_dir/frameworks/$framework.framework"
        printf '%s\n' '--- !tapi-tbd' 'tbd-version: 4' 'targets: [ x86_64-macos, arm64-macos ]' \
            "install-name: '/System/Library/Frameworks/$framework.framework/Versions/A/$framework'" '...' \
            >"$target_dir/frameworks/$framework.framework/$framework.tbd"
    done
    RUSTFLAGS+=" -L framework=$target_dir/frameworks -C link-arg=-undefined -C link-arg=dynamic_lookup"
fi
if [ $system = linux ]; then
    command -v go >/dev/null || fail "there is no go, which builds nfpm for the packages: install Go 1.25 or newer"
fi

# aws-lc is built again when SOURCE_DATE_EPOCH changes, so do not use the date of the commit.
SOURCE_DATE_EPOCH=0 KVORUM_GIT_SHA=${commit:0:9} \
    cargo $build --locked --profile dist --package kvorum --bin kvorum --target "$target"

install -m 755 "$binary" "$staging/kvorum"
ln -s kvorum "$staging/etcd"
ln -s kvorum "$staging/etcdctl"
ln -s kvorum "$staging/etcdutl"
install -m 644 LICENSE config/kvorum.service config/kvorum.env "$staging"
# The manual, and the files that it links to.
git ls-files ':(glob)*.md' clients config docs examples packaging/README.md tests/README.md tests/chaos/README.md | while IFS= read -r file; do
    mkdir -p "$staging/$(dirname "$file")"
    install -m "$([ -x "$file" ] && echo 755 || echo 644)" "$file" "$staging/$file"
done
packaging/man.sh "$runnable" "$version" >"$staging/kvorum.1"
mkdir "$staging/completions"
for shell in bash fish zsh; do
    "$runnable" completion $shell >"$staging/completions/kvorum.$shell"
    "$runnable" etcdctl completion $shell >"$staging/completions/etcdctl.$shell"
done
python3 packaging/materials.py "$target" "$version" \
    "$artifacts/$name.cdx.json" "$staging/THIRD-PARTY-LICENSES"
python3 packaging/archive.py "$staging" "$artifacts/$name.tar.gz"
wheel=$(python3 packaging/clients.py --licences "$staging/THIRD-PARTY-LICENSES" \
    "$binary" "$system-$arch" "$artifacts" | grep '\.whl$')

if [ $system = linux ]; then
    python3 packaging/image.py "$staging" "$version" "$arch" "$artifacts/$name-image.tar"

    nfpm=$target_dir/tools/nfpm-$nfpm_version
    if [ ! -x "$nfpm" ]; then
        (
            unset CFLAGS
            GOBIN=$target_dir/tools CGO_ENABLED=0 go install -trimpath \
                github.com/goreleaser/nfpm/v2/cmd/nfpm@$nfpm_version
        )
        mv "$target_dir/tools/nfpm" "$nfpm"
    fi
    gzip -9nk "$staging/kvorum.1"
    for packager in deb rpm; do
        STAGING=$staging VERSION=$version ARCH=$arch "$nfpm" package --config packaging/nfpm.yaml \
            --packager $packager --target "$artifacts/$name.$packager"
    done
fi

sums=SHA256SUMS-$system-$arch
sha256() { if command -v sha256sum >/dev/null; then sha256sum "$@"; else shasum -a 256 "$@"; fi; }
cd "$artifacts"
sha256 "$name"?* "$wheel" >"$sums"
# Every target writes these files. A release takes them and their checksums from one target.
sha256 "kvorum-$version-any-"* >SHA256SUMS-any
echo "$artifacts:"
cat "$sums" SHA256SUMS-any
