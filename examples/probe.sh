#!/bin/sh
# Changes the greeting, and waits for up to a second until the service has saved it.
"${KVORUM:-kvorum}" etcdctl put greeting "hello $$" >/dev/null || exit
for _ in $(seq 20); do
    grep -qsx "hello $$" "$KVORUM_TEST_DIRECTORY/greeting" && exit
    sleep 0.05
done
echo "the service still has an old greeting"
exit 1
