# Three members for Docker Compose: docker compose --file config/compose.yaml up
#
# The first start waits for all three, and creates the cluster. A member whose volume is lost
# gets the data from the others. There is no TLS, so the ports are published only on this machine.
name: kvorum

x-member: &member
  image: kvorum:0.3.0
  restart: unless-stopped
  environment:
  - ETCD_DATA_DIR=/var/lib/etcd
  - ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:2379
  - ETCD_LISTEN_PEER_URLS=http://0.0.0.0:2380
  - ETCD_INITIAL_CLUSTER=kvorum-0=http://kvorum-0:2380,kvorum-1=http://kvorum-1:2380,kvorum-2=http://kvorum-2:2380
  - ETCD_INITIAL_CLUSTER_STATE=auto
  - ETCD_DRAIN_AFTER_LEADER_LOSS=2s
  healthcheck:
    test: [CMD, etcdctl, endpoint, health]
    interval: 5s

services:
  kvorum-0:
    <<: *member
    command:
    - kvorum
    - --name=kvorum-0
    - --advertise-client-urls=http://kvorum-0:2379
    - --initial-advertise-peer-urls=http://kvorum-0:2380
    ports: ["127.0.0.1:2379:2379"]
    volumes: ["kvorum-0:/var/lib/etcd"]
  kvorum-1:
    <<: *member
    command:
    - kvorum
    - --name=kvorum-1
    - --advertise-client-urls=http://kvorum-1:2379
    - --initial-advertise-peer-urls=http://kvorum-1:2380
    ports: ["127.0.0.1:22379:2379"]
    volumes: ["kvorum-1:/var/lib/etcd"]
  kvorum-2:
    <<: *member
    command:
    - kvorum
    - --name=kvorum-2
    - --advertise-client-urls=http://kvorum-2:2379
    - --initial-advertise-peer-urls=http://kvorum-2:2380
    ports: ["127.0.0.1:32379:2379"]
    volumes: ["kvorum-2:/var/lib/etcd"]

volumes:
  kvorum-0:
  kvorum-1:
  kvorum-2:
