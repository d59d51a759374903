#!/usr/bin/env bash
# Applies each line of the file `actions` to a control plane, resets it, and uses it as the next test would.
# curl does not retry after status 429.
set -euo pipefail
echo secret,tester,1,system:masters >users.csv
"$KVORUM" kubernetes --members=3 --write-out=json --api-server-flags=--token-auth-file=users.csv >ready &
trap 'kill $! && wait' EXIT
until [ -s ready ]; do kill -0 $! && sleep 0.1; done
field() { grep -o "\"$1\": *\"[^\"]*" "$2" | head -n 1 | cut -d '"' -f 4; }
control=$(field control ready)
server=$(field server "$(field KUBECONFIG ready)")

request() { curl --silent --show-error --fail-with-body --noproxy '*' --max-time 120 "$@"; }
api() { request --insecure -H 'Authorization: Bearer secret' -H 'Content-Type: application/json' "$server/$1" "${@:2}"; }
reset() { request -X POST "$control/kubernetes/reset"; }
act() { "$KVORUM" test-cluster --control "$control" "$@" >/dev/null; }
create() { api api/v1/namespaces/default/configmaps -d "{\"metadata\": {\"name\": \"$1\"}}" "${@:2}" >/dev/null; }

next_test() {
    local resource
    for resource in configmaps secrets events; do
        api "api/v1/namespaces/default/$resource" | tee answer | grep -q '"items": *\[\]' || { cat answer && false; }
    done
    api api/v1/namespaces/default/events -d '{"metadata": {"name": "a"}, "involvedObject": {"namespace": "default"}}' >/dev/null
    create first
    [ "$(request "$control/members" | grep -o '"faults":\[\][^}]*"state":"running"' | wc -l)" = 3 ]
}

request -X POST "$control/kubernetes/save" >/dev/null
while read -r action; do
    if request --get --data-urlencode "action=$action" "$control/is-permanent" | grep -q true; then
        echo "$action is permanent"
        continue
    fi
    # shellcheck disable=SC2086
    act $action
    # The fault may fail this write, or hold its event back.
    create second --max-time 0.3 2>/dev/null || true
    # A watch that is held now loses its place.
    case $action in hold-watch*) act advance-revision && act compact ;; esac
    reset | grep -q '"permanent_action":null'
    next_test
    echo "$action is undone"
done <actions

act advance-clock 2h
reset | grep '"permanent_action":"advance-clock'
