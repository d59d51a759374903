#!/bin/sh
# Adds a greeting, and waits for up to a second until the service has saved it and all earlier ones.
# Each run has a new key. Rewriting one key would repair the damage of a missed event.
name=$(date +%s)-$$
"${KVORUM:-kvorum}" etcdctl put "greetings/$name" hello >/dev/null || exit
cd "$KVORUM_TEST_DIRECTORY" || exit
echo "$name" >>expected
for _ in $(seq 20); do
    missing=$(while read -r file; do [ -s "$file" ] || echo "the service lacks greetings/$file"; done <expected)
    [ -z "$missing" ] && exit
    sleep 0.05
done
echo "$missing"
exit 1
