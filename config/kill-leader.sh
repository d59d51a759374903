#!/usr/bin/env bash
# Simulates a crash of the leader of a cluster on this machine: kills it with SIGKILL, then writes
# a key through another member. Kills nothing if the other members would not form a quorum.
#
#     config/kill-leader.sh [CLIENT-URL...]
#
# CLIENT-URL is the client URL of any member. The default is the URLs in one-machine-1.yml to
# -3.yml. The script needs curl, and lsof on systems without /proc. It kills the process that
# listens on the client port of the leader. Do not use it with forwarded ports, for example those
# of a container.
set -euo pipefail

fail() {
  echo "kill-leader.sh: $*" >&2
  exit 1
}

# call URL PATH BODY: prints the response of the JSON gateway.
call() { curl --silent --fail --noproxy '*' --max-time "${timeout:-3}" --data "$3" "$1$2"; }

# field NAME: prints the value of this string field in the JSON on standard input, or nothing.
field() { sed -n "s/.*\"$1\":\"\([^\"]*\)\".*/\1/p"; }

# listeners PORT: prints the IDs of the processes that listen on it, if this user can see them.
listeners() {
  if [ -r /proc/net/tcp ]; then
    # State 0A is LISTEN. The tenth column is the inode of the socket.
    cat /proc/net/tcp /proc/net/tcp6 2>/dev/null |
      awk -v port=":$(printf '%04X' "$1")\$" '$4 == "0A" && $2 ~ port { print $10 }' |
      while read -r inode; do
        find /proc/[0-9]*/fd -lname "socket:\[$inode\]" 2>/dev/null || true
      done | cut -d / -f 3 | sort -u
  elif command -v lsof >/dev/null; then
    lsof -nP -t -iTCP:"$1" -sTCP:LISTEN | sort -u || true
  else
    fail "cannot find the process that listens on port $1 without /proc or lsof: install lsof"
  fi
}

command -v curl >/dev/null || fail "curl is not installed: install it"
[ $# -gt 0 ] || set -- http://127.0.0.1:2379 http://127.0.0.1:22379 http://127.0.0.1:32379

# Get the ID of the leader and the member list.
leader=
for url; do
  leader=$(call "$url" /v3/maintenance/status '{}' | field leader) || true
  [ -z "$leader" ] || break
done
[ -n "$leader" ] || fail "no member at $* has a leader: check that a majority of the members is running"
members=$(call "$url" /v3/cluster/member/list '{}' | grep -o '{"ID":[^}]*}') ||
  fail "cannot get the member list from $url: see the log of this member"

# Count the voting members, and those that are running and have this leader.
voters=0 running=0 name='' address='' other=''
while read -r member; do
  case $member in *'"isLearner":true'*) continue ;; esac
  voters=$((voters + 1))
  for url in $(sed -n 's/.*"clientURLs":\[\([^]]*\)\].*/\1/p' <<<"$member" | tr -d '"' | tr , ' '); do
    follows=$(call "$url" /v3/maintenance/status '{}' | field leader) || continue
    [ "$follows" = "$leader" ] || continue
    running=$((running + 1))
    if [ "$(field ID <<<"$member")" = "$leader" ]; then
      name=$(field name <<<"$member") address=$url
    else
      other=$url
    fi
    break
  done
done <<<"$members"
[ -n "$address" ] || fail "the leader, member $leader, does not respond: try again in a few seconds"
majority=$((voters / 2 + 1))
[ $((running - 1)) -ge $majority ] ||
  fail "did not kill the leader, $name: $running of $voters voting members are running, and without" \
    "the leader there would be no majority of $majority. Start the other members first."

# Find the process of the leader.
host=${address#*://}
port=${host##*:}
case $host in
127.* | localhost:* | '[::1]:'*) ;;
*) fail "did not kill the leader, $name: $address may be another machine. Run this script there." ;;
esac
pid=$(listeners "$port")
case $pid in
'') fail "did not kill the leader, $name: cannot find the process that listens on port $port." \
  "Run this script as the user who started $name, or as root." ;;
*[!0-9]*) fail "did not kill the leader, $name: several processes listen on port $port: ${pid//$'\n'/, }" ;;
esac

kill -KILL "$pid"
echo "killed $name, the leader: process $pid, which listened on port $port"

greeting="still here, without $name"
put="{\"key\":\"$(printf greeting | base64)\",\"value\":\"$(printf %s "$greeting" | base64)\"}"
timeout=10
time call "$other" /v3/kv/put "$put" >/dev/null ||
  fail "the write to $other failed or took longer than $timeout s: see the log of this member"
echo "wrote a key through $other: greeting = $greeting"
