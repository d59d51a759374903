#!/bin/sh
# Lets kubeadm's code create, extend, upgrade and shrink an etcd cluster of kvorum: kubeadm.sh SERVER
# Prints a line for each step. Needs root, for a network with three nodes.
set -eu

server=$(readlink -f "$1")
here=$(cd "$(dirname "$0")" && pwd)
if [ "${2:-}" != inside ]; then
    "$here/build.sh" "$here/../../target/kubernetes" kubeadm
    # All processes end with the first one, and all mounts and networks with them.
    exec unshare --net --mount --pid --fork --kill-child --mount-proc "$0" "$server" inside
fi

directory=$(mktemp -d)
trap 'status=$?; [ $status = 0 ] || tail -n 20 "$directory"/*/etcd.log; rm -rf "$directory"; exit $status' EXIT
# `ip netns` keeps the names of namespaces there.
mount -t tmpfs run /run
ip link set lo up
ip link add nodes type bridge
ip address add 10.0.0.254/24 dev nodes
ip link set nodes up
for number in 1 2 3; do
    ip netns add node$number
    ip link add port$number type veth peer name eth0 netns node$number
    ip link set port$number master nodes up
    ip -n node$number address add 10.0.0.$number/24 dev eth0
    ip -n node$number link set eth0 up
    ip -n node$number link set lo up
done
"$here/../../target/kubernetes/kubeadm" "$server" "$directory"
