#!/bin/sh
# Begins a second build directory with the dependencies that this checkout has compiled. cargo uses those that match.
#
#     tests/copy-dependencies.sh DIRECTORY
set -eu

from=$(dirname "$0")/../target/debug
[ ! -d "$1" ] && [ -d "$from/deps" ] || exit 0
mkdir -p "$1/debug/deps"
cp -Rp "$from/.fingerprint" "$from/build" "$1/debug"
find "$from/deps" '(' -name 'lib*' -o -name '*.d' ')' ! -name 'libkvorum*' -exec cp -p {} "$1/debug/deps" ';'
