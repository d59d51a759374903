"""etcd-compatible servers and clusters for tests, with faults on demand.

    with kvorum.start_cluster() as cluster:
        cluster.put("greeting", "hello")
        cluster.kill("leader")
        assert cluster.get("greeting") == "hello"

In pytest, use the fixtures `kvorum_cluster`, `kvorum_server` and `kvorum_kubernetes`.
"""

from ._cluster import Cluster, Member, Options, Selector, attach_cluster, start_cluster, start_server
from ._kubernetes import Kubernetes, KubernetesOptions, start_kubernetes
from ._process import KvorumError, find_binary

__all__ = [
    "Cluster",
    "Kubernetes",
    "KubernetesOptions",
    "KvorumError",
    "Member",
    "Options",
    "Selector",
    "attach_cluster",
    "find_binary",
    "start_cluster",
    "start_kubernetes",
    "start_server",
]
