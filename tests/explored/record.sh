#!/usr/bin/env bash
# Saves the traces with which src/testing/explore/tests/saved.rs tests the judge of `kvorum explore`. Needs curl.
#
#     tests/explored/record.sh KVORUM [NAME...]
set -euo pipefail
KVORUM=$(realpath "$1") names=" ${*:2} " work=$(mktemp -d)
export KVORUM
trap 'rm -rf "$work"' EXIT
cd "$(dirname "${BASH_SOURCE[0]}")/traces"

helpers='ctl() { "$KVORUM" etcdctl "$@"; }
get() { ctl get "$@" --print-value-only; }
put() { until ctl put "$@"; do :; done; }
grant() { ctl lease grant ${1:-2} | cut -d" " -f2; }
assertion() { curl -s -X POST "$KVORUM_TEST_CLUSTER/end?assertion=line+1" >/dev/null; }'

# record NAME PLAN SCRIPT
record() {
    [[ $names = "  " || $names = *" $1 "* ]] || return 0
    "$KVORUM" explore --parallel=1 --timeout=8s --schedule="$2" --save-traces="$work/$1" -- sh -c "$helpers; $3" 2>&1 | tail -n 1 || :
    # Two of the four clean runs, and the first one with the fault.
    { echo "$2" && for run in 1 2 5; do echo && cat "$work/$1/$run.jsonl"; done; } >"$1.txt"
}
lose='at the 1st put: lose-response'
fail='at the 1st put: fail-request request-timed-out'
count='until n=$(get n) && ctl put n $((n + 1)); do echo trying again; done'

record counts-twice "$lose" "$count"
record counts-twice-and-checks "$lose" "$count"'; [ $(get n) = 1 ]'
record subtracts-twice "$lose" 'until n=$(get n) && ctl put n $((${n:-9} - 1)); do :; done'
record appends-twice "$lose" 'until n=$(get n) && ctl put n "$n,job"; do :; done'
record orders-twice-and-cleans-up "$lose" 'until ctl put orders/$(date +%N) book; do :; done; ctl del --prefix orders/ >&2'
record repeats-a-whole-operation "${fail/1st/2nd}" 'until n=$(get n) && ctl put n $((n + 1)) && ctl put done yes; do :; done'
record pops-twice "${lose/put/delete}" 'put q/1 a; put q/2 b; until ctl del $(ctl get --prefix q/ --keys-only --limit=1); do :; done'
record hangs-until-its-lease-ends 'at the 1st range: hold-response' 'put n 1 --lease=$(grant 5); get n --command-timeout=1s || sleep 600'
record ignores-a-write "$fail" 'ctl put step/1 a; ctl put step/2 b'
record ignores-a-write-and-checks "$fail" 'ctl put step/1 a; ctl put step/2 b; [ "$(get step/1)" = a ]'
record ignores-a-read 'at the 1st range: fail-read' 'put n a; put n "$(get n --command-timeout=1s),b"'
record answers-wrongly "$lose" 'put n 1; ctl get n -w fields | grep Version'
record fails-after-its-retry "$lose" 'put n 1; ctl get n -w fields | grep -q "Version. : 1"'
record fails-an-assertion "$lose" 'ctl put n 1 || assertion'
record crashes "$lose" 'ulimit -c 0; ctl put n 1 || kill -SEGV $$'
record hangs "$lose" 'ctl put n 1 || sleep 600'

record counts-its-attempts "$lose" 'n=1; until ctl put n "{\"attempt\":$n}"; do n=$((n + 1)); done'
record records-a-failure "$fail" 'ctl put n done || put n failed'
record records-a-lost-response "$lose" 'ctl put n done || { get n; put n done-after-retry; }'
record logs-a-lost-response "$lose" 'ctl put log/1 started || put log/2 "write failed"'
record records-a-failure-elsewhere "$fail" 'ctl put n done || put errors 1'
record records-a-failed-read 'at the 1st range: fail-read' 'if get n --command-timeout=1s; then put n ok; else put n degraded; fi'
record stops-halfway-after-a-restart 'during the 1st put: restart-command' '[ "$(get first)" ] || { put first 1; put second 1; }'
record writes-after-its-lock 'at the 2nd put below n: delay-request 5s, hold-renewals one' \
    'id=$(grant); ctl lease keep-alive $id >&2 & printf "create(\"lock\") = \"0\"\n\nput lock 1 --lease=$id\n\n\n" | ctl txn
    sleep 1; put n 1; put n 2; put n 3'
record loses-its-lease-while-it-waits 'at the 1st range: hold-response' \
    'put n 1 --lease=$(grant); [ "$(get n --command-timeout=4s || get n)" ] || assertion'

record skips-an-id "$lose" 'id=1; until ctl put next $id; do id=$((id + 1)); done; put orders/$id book'
record is-overwritten-late 'at the 1st put: late-write' 'put n begun; put n done'

record records-a-failure-and-fails "$lose" 'ctl put n running || { put n failed; exit 1; }'
record logs-other-words "$lose" 'if ctl put n 1; then echo INFO saved; else echo INFO recovered; fi'
record prints-a-lower-number "$lose" 'n=1; ctl put n 1 || n=0; echo saved: $n'
record repeats-a-delete 'at the 1st delete: lose-response' 'put n 1; until ctl del n; do :; done'
record undoes-a-write "$lose" 'until key=orders/$(date +%N) && ctl put $key book; do ctl del $key; done'
record fails-to-clean-up "${fail/put/delete}" 'put n 1; put temporary 1; ctl del temporary >&2 || :'
record fails-in-an-earlier-test "$lose" 'ctl put n 1; code=$?; put next-test 1; ctl del n; put n 2; exit $code'
record works-for-a-fixed-time 'at the 1st range: hold-response' 'get settings && put ready 1 & sleep 2'
record writes-random-keys "$lose" 'put jobs/$(date +%N) "{\"at\":\"$(date +%N)\"}"'
