#!/usr/bin/env bash
# Measures `kvorum state reset` as a whole process, after 50 keys of 1 KiB were added, changed or deleted:
#
#     state-reset.sh KVORUM ETCD [--assert]
#
# Both servers sync their writes. CPU is the server's time for the changes and their reset, and memory its
# RSS at the end. With --assert, the script fails if kvorum's median exceeds its limit.
set -euo pipefail
export LC_ALL=C
kvorum=$1 etcd=$2 assert=${3:-}
readonly ROUNDS=21

unset "${!ETCDCTL_@}" "${!ETCD_@}"
dir=$(mktemp -d)
trap 'jobs -p | xargs -r kill -9; wait 2>/dev/null; rm -rf "$dir"' EXIT
export ETCDCTL_ENDPOINTS=unix://$dir/client:0
value=$(head -c 768 /dev/urandom | base64 -w0)

# Sends the requests of standard input in transactions.
apply() {
    while mapfile -t -n 128 requests && [ ${#requests[@]} -gt 0 ]; do
        printf '%s\n' "" "${requests[@]}" "" "" | "$kvorum" etcdctl txn >/dev/null
    done
}

cpu_us() { awk -v ticks="$(getconf CLK_TCK)" '{ printf "%d", ($14 + $15) * 1e6 / ticks }' "/proc/$1/stat"; }

status=0
printf '%-8s %8s %10s %10s %10s %10s\n' server keys median slowest CPU memory
for size in 200:25 20000:100; do
    keys=${size%:*} limit_ms=${size#*:}
    for server in "$etcd" "$kvorum"; do
        rm -rf "$dir/data" "$dir/times" "$dir"/*:0
        "$server" --data-dir="$dir/data" --listen-client-urls="$ETCDCTL_ENDPOINTS" --advertise-client-urls="$ETCDCTL_ENDPOINTS" \
            --listen-peer-urls="unix://$dir/peer:0" 2>"$dir/log" &
        "$kvorum" etcdctl get ready --command-timeout=30s || { cat "$dir/log" >&2 && exit 1; }
        seq -f "put /registry/configmaps/default/saved-%.0f $value" "$keys" | apply
        "$kvorum" state save "$dir/state" >/dev/null
        before_us=$(cpu_us $!)
        for _ in $(seq $ROUNDS); do
            {
                seq -f "put /registry/configmaps/default/saved-%.0f changed" 1 20
                seq -f "del /registry/configmaps/default/saved-%.0f" 21 30
                seq -f "put /registry/configmaps/default/added-%.0f $value" 1 20
            } | apply
            began=${EPOCHREALTIME/./}
            "$kvorum" state reset "$dir/state" >"$dir/output"
            echo $((${EPOCHREALTIME/./} - began)) >>"$dir/times"
            grep -qx 'Reset: 20 deleted, 30 restored' "$dir/output"
        done
        round_us=$((($(cpu_us $!) - before_us) / ROUNDS)) rss_kib=$(ps -o rss= -p $!)
        kill $! && wait $! 2>/dev/null || true
        mapfile -t times_us < <(sort -n "$dir/times")
        median_us=${times_us[ROUNDS / 2]}
        printf '%-8s %8d %7.1f ms %7.1f ms %7.1f ms %6d MiB\n' "${server##*/}" "$keys" "${median_us}e-3" "${times_us[-1]}e-3" \
            "${round_us}e-3" $((rss_kib / 1024))
    done
    if [ "$assert" = --assert ] && [ "$median_us" -gt $((limit_ms * 1000)) ]; then
        echo "error: kvorum takes more than $limit_ms ms" >&2
        status=1
    fi
done
exit $status
