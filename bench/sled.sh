#!/usr/bin/env bash
# Measures one member with stores below and above the limit for sled:
#
#     sled.sh KVORUM_BENCH PROGRAM…
#
# A program is etcd or a kvorum. 100 clients put each key once, with a random value. Then the member is stopped and
# started again. Memory is RSS, and disk leaves out the raft log. SIZES has pairs of keys and bytes of a value. Needs
# Linux and curl.
set -euo pipefail
export LC_ALL=C
bench=$1
shift
dir=$(mktemp -d "$PWD/target/sled.XXXXXX") server=
trap '[ -z "$server" ] || kill -9 "$server"; rm -rf "$dir"' EXIT
client=127.0.0.1:$((20000 + RANDOM % 5000)) peer=http://127.0.0.1:$((25000 + RANDOM % 5000))

# kvorum returns freed memory every 5 s.
SETTLING_SECONDS=6

now_ms() { echo $((${EPOCHREALTIME/./} / 1000)); }
memory_mib() { awk '/^VmRSS/ { print int($2 / 1024) }' "/proc/$server/status"; }

# Returns when a linearizable read has succeeded.
start() {
    "$1" --data-dir "$dir/data" --listen-client-urls "http://$client" --advertise-client-urls "http://$client" \
        --listen-peer-urls "$peer" >"$dir/log" 2>&1 &
    server=$!
    until curl -fs "http://$client/v3/kv/range" -d '{"key":"AA=="}' >/dev/null; do
        kill -0 "$server" || { cat "$dir/log" >&2 && exit 1; }
        sleep 0.01
    done
}

stop() {
    kill "$server"
    # etcd ends by the signal.
    wait "$server" || true
    server=
}

row() { printf '| %s | %s | %s | %s | %s | %s | %s | %s |\n' "$@"; }
row store program 'puts /s' 'CPU µs' 'memory MiB' 'disk MiB' 'start ms' 'then memory MiB'
for size in ${SIZES:-5000x1024 25000x1024 150000x16 500000x1024}; do
    for program; do
        start "$program"
        began=$(now_ms)
        "$bench" load --endpoint "$client" --keys "${size%x*}" --val-size "${size#*x}" >/dev/null
        rate=$((${size%x*} * 1000 / ($(now_ms) - began)))
        # The processor time includes the work that follows in the background.
        sleep "$SETTLING_SECONDS"
        micros=$(awk -v keys="${size%x*}" -v tick="$(getconf CLK_TCK)" '{ print int(($14 + $15) * 1e6 / tick / keys) }' "/proc/$server/stat")
        memory=$(memory_mib)
        stop
        disk=$(du -sm --exclude wal "$dir/data" | cut -f1)
        began=$(now_ms)
        start "$program"
        start_ms=$(($(now_ms) - began))
        sleep "$SETTLING_SECONDS"
        row "${size/x/ of } B" "${program##*/}" "$rate" "$micros" "$memory" "$disk" "$start_ms" "$(memory_mib)"
        stop
        rm -rf "$dir/data"
    done
done
