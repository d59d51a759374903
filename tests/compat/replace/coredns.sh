#!/bin/sh
# Lets CoreDNS answer from the records of a kvorum: coredns.sh SERVER
# Prints a line for each check. Needs root, for a network of its own, Go and curl.
set -eu

server=$(readlink -f "$1")
here=$(cd "$(dirname "$0")" && pwd)
if [ "${2:-}" != inside ]; then
    program=${COREDNS:-$here/../../../target/coredns}
    [ -n "${COREDNS:-}" ] || (cd "$here/coredns" && CGO_ENABLED=0 go build -o "$program" .)
    # All processes end with the first one, and all mounts with them.
    exec unshare --net --mount --pid --fork --kill-child --mount-proc \
        "$0" "$server" inside "$(readlink -f "$program")"
fi

directory=$(mktemp -d)
trap 'status=$?; [ $status = 0 ] || tail -n 20 "$directory"/*.log; rm -rf "$directory"; exit $status' EXIT
ip link set lo up
echo "nameserver 127.0.0.1" >"$directory/resolv.conf"
mount --bind "$directory/resolv.conf" /etc/resolv.conf

# Waits up to ten seconds until a name has an address.
resolves() {
    attempts=0
    until getent hosts "$1" | grep -q "^$2 "; do
        attempts=$((attempts + 1))
        [ $attempts -lt 100 ] || { echo "failed: $1 is not $2" >&2 && exit 1; }
        sleep 0.1
    done
    echo "passed: $1 is $2"
}

encode() { printf %s "$1" | base64 -w 0; }
put() {
    curl -fsS --retry 50 --retry-connrefused --retry-delay 1 -o "$directory/answer" \
        -d "{\"key\": \"$(encode "$1")\", \"value\": \"$(encode "$2")\"}" http://127.0.0.1:2379/v3/kv/put
}

start_server() {
    "$server" --data-dir="$directory/kvorum" >>"$directory/kvorum.log" 2>&1 &
    kvorum=$!
}

cat >"$directory/Corefile" <<'EOF'
example.test {
    etcd {
        path /skydns
        endpoint http://127.0.0.1:2379
    }
    errors
}
EOF
start_server
put /skydns/test/example/web/a '{"host": "10.1.0.1", "ttl": 1}'
"$3" -conf "$directory/Corefile" >"$directory/coredns.log" 2>&1 &
resolves web.example.test 10.1.0.1
put /skydns/test/example/web/b '{"host": "10.1.0.2", "ttl": 1}'
resolves web.example.test 10.1.0.2
kill -9 $kvorum
wait $kvorum || true
start_server
put /skydns/test/example/mail '{"host": "10.1.0.3", "ttl": 1}'
resolves mail.example.test 10.1.0.3
resolves web.example.test 10.1.0.1
