# three-nodes-1.yml for members that are far apart, with round trips of up to 300 ms. Give the other
# members the same values in the last section. docs/tuning.md explains them.

name: n1
data-dir: /var/lib/kvorum

# Peers connect to the address of this machine. Listen only on that address.
listen-peer-urls: https://10.0.0.11:2380
initial-advertise-peer-urls: https://10.0.0.11:2380

# Clients on this machine use the loopback address. Other clients use the address of the machine.
listen-client-urls: https://127.0.0.1:2379,https://10.0.0.11:2379
advertise-client-urls: https://10.0.0.11:2379
listen-metrics-urls: http://127.0.0.1:2381

# Use the same values on all three members. The server uses them only while the data directory is
# empty. A unique token distinguishes clusters that were created with the same addresses.
initial-cluster: n1=https://10.0.0.11:2380,n2=https://10.0.0.12:2380,n3=https://10.0.0.13:2380
initial-cluster-state: new
initial-cluster-token: kvorum-three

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

# In milliseconds. A heartbeat is sent about once in a round trip. If the leader hangs or is
# partitioned, writes pause for one to two election timeouts.
heartbeat-interval: 300
election-timeout: 3000

# A member that cannot serve for this time sends its clients to the others. Remove the key if a
# client knows only one member: see docs/tuning.md.
drain-after-leader-loss: 6s

# A member that was partitioned gets the entries that it has missed, if the leader still has them.
# Otherwise it needs a snapshot of all data, which takes long on a slow network.
snapshot-count: 50000
snapshot-catchup-entries: 50000
