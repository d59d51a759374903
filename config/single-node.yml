# A cluster with one member. Start it with: kvorum --config-file=/etc/kvorum/single-node.yml
#
# If a configuration file is used, the server ignores all other flags and all ETCD_* variables.
# The keys are the names of flags (kvorum --help lists them). Write a duration as 5s, or in
# nanoseconds as etcd requires.

# The name of this member. Set it, because the server stores it in the data directory.
name: n1

# The data directory. The server syncs the raft log to this disk with fsync before it answers a
# write, so the disk limits the write speed.
data-dir: /var/lib/kvorum

# The URLs for clients. Listen on IP addresses or localhost. Advertise URLs that clients can reach.
listen-client-urls: http://127.0.0.1:2379
advertise-client-urls: http://127.0.0.1:2379

# The URLs for other members, if you add some later.
listen-peer-urls: http://127.0.0.1:2380
initial-advertise-peer-urls: http://127.0.0.1:2380
initial-cluster: n1=http://127.0.0.1:2380
initial-cluster-state: new
initial-cluster-token: kvorum-single

# Metrics and health checks use a separate port, so probes need no certificate.
listen-metrics-urls: http://127.0.0.1:2381

# The size of the data in bytes above which the server rejects writes. 0 means 2 GiB.
# To free quota, delete keys and compact.
quota-backend-bytes: 0

# Keep one hour of history. For Kubernetes, use "0", because the API server compacts etcd.
auto-compaction-mode: periodic
auto-compaction-retention: "1h"

# For clients on other machines, use https in the client URLs above and set the certificates here.
# client-transport-security:
#   cert-file: /etc/kvorum/server.crt
#   key-file: /etc/kvorum/server.key
#   trusted-ca-file: /etc/kvorum/ca.crt
#   client-cert-auth: true

# Without these keys, a terminal gets short lines, and a pipe or a file gets JSON.
# log-level: info
# log-outputs: [stderr]
