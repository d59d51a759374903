# Member 2 of a cluster with three members on three machines. The three files differ only in the
# name and the addresses. docs/cluster.md describes how to create the certificates and how to add
# and remove members. one-machine-2.yml configures a cluster on one machine without TLS.

name: n2
data-dir: /var/lib/kvorum

# Peers connect to the address of this machine. Listen only on that address.
listen-peer-urls: https://10.0.0.12:2380
initial-advertise-peer-urls: https://10.0.0.12:2380

# Clients on this machine use the loopback address. Other clients use the address of the machine.
listen-client-urls: https://127.0.0.1:2379,https://10.0.0.12:2379
advertise-client-urls: https://10.0.0.12:2379
listen-metrics-urls: http://127.0.0.1:2381

# Use the same values on all three members. The server uses them only while the data directory is
# empty. A unique token distinguishes clusters that were created with the same addresses.
initial-cluster: n1=https://10.0.0.11:2380,n2=https://10.0.0.12:2380,n3=https://10.0.0.13:2380
initial-cluster-state: new
initial-cluster-token: kvorum-three

# In milliseconds. Set the heartbeat interval to about the longest round-trip time between the
# members, and the election timeout to ten times that.
heartbeat-interval: 100
election-timeout: 1000

# A member that cannot serve for this time sends its clients to the others. Remove the key if a
# client knows only one member: see docs/tuning.md.
drain-after-leader-loss: 2s

client-transport-security:
  cert-file: /etc/kvorum/server.crt
  key-file: /etc/kvorum/server.key
  trusted-ca-file: /etc/kvorum/ca.crt
  client-cert-auth: true

# This CA signs only the certificates of members, so no client can connect to the peer port.
peer-transport-security:
  cert-file: /etc/kvorum/peer.crt
  key-file: /etc/kvorum/peer.key
  trusted-ca-file: /etc/kvorum/peer-ca.crt
  client-cert-auth: true
