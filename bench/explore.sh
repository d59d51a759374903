#!/usr/bin/env bash
# Measures `kvorum explore` on a test with 20 different writes:
#
#     explore.sh KVORUM ETCD
#
# The test is one curl, which ends at its first error. The time and the CPU of a plan include that curl, the start
# and the end of a cluster, and a share of the clean runs. Memory is the RSS of the largest process. Needs GNU time.
# hold-response is left out, because it only waits for the deadline of the client.
set -euo pipefail
export LC_ALL=C
kvorum=$1 etcd=$2
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT

test='exec curl --fail-early'
for key in {a..t}; do
    test+=" -fsS \${ETCDCTL_ENDPOINTS%%,*}/v3/kv/put -d '{\"key\":\"$(printf %s "$key" | base64)\"}' --next"
done

printf '%-34s %6s %8s %10s %10s %10s\n' flags plans time 'a plan' CPU memory
for flags in --parallel=1 "" --members=3 "--parallel=1 --program=$etcd" "--program=$etcd"; do
    # shellcheck disable=SC2086
    command time -o "$dir/time" -f '%e %U %S %M' \
        "$kvorum" explore --known= --budget=1h --faults=-hold-response $flags -- sh -c "${test% --next}" >"$dir/output" 2>&1 ||
        { cat "$dir/output" >&2 && exit 1; }
    plans=$(sed -n 's/.*Plans: \([0-9]*\) tried.*/\1/p' "$dir/output")
    awk -v flags="${flags/"$etcd"/etcd}" -v plans="$plans" '{
        printf "%-34s %6d %6.1f s %7.0f ms %7.0f ms %6d MiB\n", flags, plans, $1, $1 * 1e3 / plans, ($2 + $3) * 1e3 / plans, $4 / 1024
    }' "$dir/time"
done
