"""etcd-compatible servers and clusters for tests, with faults on demand.

    with kvorum.start_cluster(errors="etcd") as cluster:
        cluster.put("greeting", "hello")
        cluster.kill("leader")
        assert cluster.get("greeting") == "hello"

In pytest, use the fixtures `kvorum_cluster` and `kvorum_server`.
"""

from ._cluster import Cluster, Member, Options, Selector, attach_cluster, start_cluster, start_server
from ._process import KvorumError, find_binary

__all__ = [
    "Cluster",
    "KvorumError",
    "Member",
    "Options",
    "Selector",
    "attach_cluster",
    "find_binary",
    "start_cluster",
    "start_server",
]
