# Member 2 of a test cluster with three members on one machine. Run in three terminals:
#
#     kvorum --config-file=config/one-machine-1.yml        and -2.yml, and -3.yml
#
# When two members run, they elect a leader and serve requests. The three files differ only in
# the name and the ports. Connections are not encrypted. For production, see three-nodes-2.yml.

# The name and the peer URLs identify this member.
name: n2

# Relative to the working directory. To start with an empty cluster, remove the data
# directories of all three members.
data-dir: n2.etcd

# The other members connect to these URLs. The advertised URL must be the one that
# initial-cluster contains for this name.
listen-peer-urls: http://127.0.0.1:22380
initial-advertise-peer-urls: http://127.0.0.1:22380

# Clients connect to these URLs. Configure clients with the URLs of all three members, because
# any member answers any request.
listen-client-urls: http://127.0.0.1:22379
advertise-client-urls: http://127.0.0.1:22379

# Use the same values on all three members. The server uses them only while the data directory
# is empty.
initial-cluster: n1=http://127.0.0.1:2380,n2=http://127.0.0.1:22380,n3=http://127.0.0.1:32380
initial-cluster-state: new
initial-cluster-token: kvorum-one-machine

# In milliseconds: the interval between heartbeats of the leader, and the time without a heartbeat
# after which an election starts. Do not set them too low, because three members share one disk.
heartbeat-interval: 100
election-timeout: 1000

# A member that cannot serve for this time sends its clients to the others. Remove the key if a
# client knows only one member: see docs/tuning.md.
drain-after-leader-loss: 2s
