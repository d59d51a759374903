"""Bug of Patroni 4.0.6: after its watch was cancelled because of a compaction, a node's view never changes again.

Invariant: in the end, a node sees the last change of the cluster's configuration.
"""

import functools
import json
import logging
import time

from driver import ADDRESSES, run
from etcd import EtcdException
from patroni.dcs.etcd3 import Etcd3
from patroni.exceptions import PatroniException
from patroni.postgresql.mpp import Null

SETTINGS = {"scope": "demo", "hosts": ADDRESSES, "ttl": 5, "loop_wait": 1, "retry_timeout": 2}


@functools.cache
def connect(name: str) -> Etcd3:
    """A node reads from a cache that a watch updates. patronictl reads from etcd."""
    return Etcd3(SETTINGS | {"name": name, "patronictl": name == "patronictl"}, Null())


def change_configuration() -> None:
    if not connect("patronictl").set_config_value(json.dumps({"changed": time.time()})):
        raise PatroniException("the configuration may not have been written")


def revision_seen_by(name: str) -> int:
    configuration = connect(name).get_cluster().config
    return int(configuration.version) if configuration else 0


@functools.cache
def last_change() -> int:
    """Returns its revision. Its value would not do, because an earlier write can be applied later."""
    change_configuration()
    return revision_seen_by("patronictl")


def step(is_over: bool) -> bool:
    seen = revision_seen_by("node")
    connect("node").touch_member({"state": "running"})
    current = revision_seen_by("patronictl")
    if is_over:
        return seen >= last_change()
    change_configuration()
    return seen >= current


logging.disable()
run(step, (PatroniException, EtcdException), "the node does not see the last change of the configuration")
