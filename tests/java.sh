#!/usr/bin/env bash
# Runs the tests of examples/java outside the checkout, and checks that the section "Java" of docs/clients.md shows their code.
#
#     tests/java.sh BINARY
#
# Needs Java 17 and Maven. The pom makes each warning of the compiler an error, and fails if no test runs.
set -euo pipefail

fail() {
    echo "java.sh: $*" >&2
    exit 1
}

[ $# = 1 ] || fail "give one argument: a kvorum binary"
[ -f "$1" ] || fail "there is no $1: build it first"
command -v mvn >/dev/null || fail "there is no mvn: install Maven"
KVORUM=$(cd "$(dirname "$1")" && pwd)/$(basename "$1")
export KVORUM
unset KVORUM_TEST_CLUSTER
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cp -R "$root"/examples/java/{pom.xml,src} "$work"
cd "$work"

# Each block of Java or XML in that section becomes a file.
awk '
    /^## / { in_section = $0 == "## Java" }
    in_section && /^```/ { file = /java|xml/ ? "block-at-line-" NR : ""; next }
    file { print >file }' "$root/docs/clients.md"
example=$(cat pom.xml src/*/java/example/*.java)
for block in block-*; do
    [ -f "$block" ] || fail "docs/clients.md shows no code in a section \"Java\""
    [[ $example == *"$(<"$block")"* ]] || fail "docs/clients.md: $block is not in examples/java: copy it from there"
done

# These flags reduce the processor time of a short run.
jvm="-XX:TieredStopAtLevel=1 -XX:+UseSerialGC"
MAVEN_OPTS="${MAVEN_OPTS:-} $jvm" mvn -q -B test -DargLine="$jvm"
echo "ok: Java ($SECONDS s)"
