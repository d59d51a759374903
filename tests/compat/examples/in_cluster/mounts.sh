#!/bin/sh
# Runs as root of its own user and mount namespaces, which stand for the host. It needs no control plane.
set -eux
pod=/var/run/secrets/kubernetes.io/serviceaccount
mkdir files
echo ours >files/token
# As with systemd, a new mount would propagate.
mount --no-mtab -t tmpfs run /var/run/
mount --make-rshared /
mkdir /var/run/mounted
mount -t tmpfs mounted /var/run/mounted
echo kept >/var/run/mounted/file
ln -s mounted/file /var/run/link

cat >inside.sh <<'END'
set -eux
[ "$(id -u) $(umask) $(cat "$1/token") $(cat /var/run/link)" = "$2 0077 ours kept" ]
[ "$(stat -c %a "$1" "$1/token" | xargs)" = "755 644" ]
[ ! -e "$1/of-real-pod" ]
python3 -c 'import socket; socket.socket(socket.AF_UNIX).connect("/var/run/socket")'
END
python3 -c 'import signal, socket; s = socket.socket(socket.AF_UNIX); s.bind("/var/run/socket"); s.listen(); signal.pause()' &
trap 'kill $!' EXIT
until [ -S /var/run/socket ]; do sleep 0.05; done

state() { find /var/run/ && cat /proc/self/mountinfo /etc/hosts; }
check() {
    before=$(state)
    umask 077
    "$KVORUM" test-cluster in-cluster 127.0.0.1 files sh inside.sh $pod 0
    unshare --map-user=1234 --map-group=1234 "$KVORUM" test-cluster in-cluster 127.0.0.1 files sh inside.sh $pod 1234
    [ "$before" = "$(state)" ]
}
check
mkdir /var/run/secrets
mv /var/run/mounted/file /var/run/secrets/password
ln -sf secrets/password /var/run/link
check
mkdir -p $pod
echo real | tee $pod/token >$pod/of-real-pod
check

code=0
"$KVORUM" test-cluster in-cluster 127.0.0.1 files no-such-program || code=$?
[ $code = 127 ]

# This limit belongs to the user namespace of the test.
echo 0 >/proc/sys/user/max_mnt_namespaces
"$KVORUM" kubernetes --in-cluster --service-account=shop/operator -- true 2>error || code=$?
[ $code = 125 ]
grep '^Error: --in-cluster needs a mount namespace.*seccomp=unconfined' error
