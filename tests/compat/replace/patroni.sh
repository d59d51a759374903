#!/bin/sh
# Runs Patroni with two PostgreSQL servers on a kvorum, and then on a test cluster: patroni.sh SERVER
# Prints a line for each check. Needs root, for a network of its own, and the programs of
# PostgreSQL, python3 and the Python package index.
set -eu

server=$(readlink -f "$1")
here=$(cd "$(dirname "$0")" && pwd)
if [ "${2:-}" != inside ]; then
    environment=${PATRONI_ENVIRONMENT:-$here/../../../target/patroni}
    if [ ! -x "$environment/bin/patroni" ]; then
        python3 -m venv "$environment"
        "$environment/bin/pip" install --quiet 'patroni[etcd3]==4.1.5' 'psycopg2-binary==2.9.13'
    fi
    # All processes end with the first one. That is another shell, because a test cluster does not
    # admit the users of all descendants of process 1.
    exec unshare --net --pid --fork --kill-child --mount-proc sh -c '"$@"; exit' sh \
        "$0" "$server" inside "$(cd "$environment" && pwd)"
fi

environment=$3
ip link set lo up
directory=$(mktemp -d)
trap 'status=$?; [ $status = 0 ] || tail -n 20 "$directory"/*.log; rm -rf "$directory"; exit $status' EXIT
initdb=$(ls /usr/lib/postgresql/*/bin/initdb 2>/dev/null | tail -n 1)
programs=$(dirname "${initdb:-$(command -v initdb)}")
# PostgreSQL refuses to run as root. Python may be installed where only root can read.
chown nobody "$directory"
as_nobody() {
    setpriv --reuid=nobody --regid=nogroup --clear-groups --inh-caps=+dac_read_search \
        --ambient-caps=+dac_read_search env HOME="$directory" "$@"
}

# Waits up to a minute until a command succeeds.
until_true() {
    what=$1 && shift
    attempts=0
    until "$@" >/dev/null 2>&1; do
        attempts=$((attempts + 1))
        [ $attempts -lt 300 ] || { echo "failed: $what" >&2 && exit 1; }
        sleep 0.2
    done
    echo "passed: $what"
}

start_server() {
    "$server" --data-dir="$directory/kvorum" >>"$directory/kvorum.log" 2>&1 &
    kvorum=$!
}

# A name, a number, and the addresses of the store.
start_node() {
    cat >"$directory/$1.yml" <<EOF
scope: demo
name: $1
restapi: {listen: "127.0.0.1:800$2", connect_address: "127.0.0.1:800$2"}
etcd3: {hosts: "${3:-127.0.0.1:2379}"}
bootstrap:
  dcs: {ttl: 20, loop_wait: 1, retry_timeout: 3}
  initdb: [{encoding: UTF8}, data-checksums]
postgresql:
  listen: 127.0.0.1:543$2
  connect_address: 127.0.0.1:543$2
  data_dir: $directory/$1
  bin_dir: $programs
  pgpass: $directory/$1.pgpass
  authentication:
    superuser: {username: postgres, password: example}
    replication: {username: replicator, password: example}
  parameters: {unix_socket_directories: "$directory"}
  pg_hba: ["host all all 127.0.0.1/32 md5", "host replication replicator 127.0.0.1/32 md5", "local all all trust"]
EOF
    as_nobody "$environment/bin/patroni" "$directory/$1.yml" >"$directory/$1.log" 2>&1 &
}

ctl() { as_nobody "$environment/bin/patronictl" -c "$directory/one.yml" "$@"; }
role() { curl -fsS "127.0.0.1:800$1/$2"; }
query() { PGPASSWORD=example "$programs/psql" -h 127.0.0.1 -p "543$1" -U postgres -Atqc "$2" postgres; }
has_row() { [ "$(query "$1" 'select value from example')" = kept ]; }

start_server
start_node one 1
until_true "the first node becomes the leader" role 1 primary
start_node two 2
until_true "the second node becomes a replica" role 2 replica
query 1 "create table example (value text); insert into example values ('kept')"
until_true "the replica has the row" has_row 2
ctl switchover demo --leader one --candidate two --force
until_true "the second node becomes the leader" role 2 primary
until_true "the first node becomes a replica" role 1 replica
kill -9 $kvorum
wait $kvorum || true
start_server
until_true "the leader stays after kvorum was killed" role 2 primary
ctl pause demo --wait && ctl resume demo --wait
until_true "the first node still is a replica" role 1 replica
until_true "the row is there" has_row 1
ctl list demo

# Only the primary loses its store.
pkill -f "$environment/bin/patroni"
kill $kvorum && wait
rm -rf "$directory/one" "$directory/two"
export KVORUM_TEST_CLUSTER="$directory/cluster.json"
"$server" test-cluster --errors etcd --output "$KVORUM_TEST_CLUSTER" 2>>"$directory/kvorum.log" &
until_true "a test cluster starts" test -e "$KVORUM_TEST_CLUSTER"
hosts() { "$server" test-cluster add-client "$1" | grep -o '127[0-9.:]*' | paste -sd,; }
start_node one 1 "$(hosts one)"
until_true "the first node becomes the leader" role 1 primary
start_node two 2 "$(hosts two)"
until_true "the second node becomes a replica" role 2 replica
query 1 "create table example (value text); insert into example values ('kept')"
until_true "the replica has the row" has_row 2
"$server" test-cluster isolate-client one >/dev/null
until_true "the second node takes over from the isolated one" role 2 primary
is_read_only() { [ "$(query "$1" 'select pg_is_in_recovery()')" = t ]; }
until_true "the isolated node takes no writes" is_read_only 1
"$server" test-cluster heal >/dev/null
until_true "the first node becomes a replica" role 1 replica
"$server" test-cluster report
pkill -f "$environment/bin/patroni"
until_true "the nodes stop" sh -c '! pgrep -x postgres'
