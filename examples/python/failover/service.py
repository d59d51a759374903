"""Copies each key below `greetings/` to a file. With --fixed, it survives the loss of a member."""

import itertools
import os
import sys
import time
from pathlib import Path

import grpc
from pyetcd import etcdrpc

KEYS = {"key": b"greetings/", "range_end": b"greetings0"}
FIXED = "--fixed" in sys.argv
# Pings notice a member that hangs.
OPTIONS = [
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.keepalive_timeout_ms", 3_000),
    ("grpc.http2.ping_timeout_ms", 3_000),
    ("grpc.http2.max_pings_without_data", 0),
]
# A member that is cut off from the others ends such calls.
METADATA = [("hasleader", "true")]


def save(key: bytes, value: bytes) -> None:
    Path(os.environ["KVORUM_TEST_DIRECTORY"], Path(key.decode()).name).write_bytes(value)


def follow(channel: grpc.Channel) -> None:
    """Reads the keys, and watches them from the revision of that read."""
    metadata = METADATA if FIXED else None
    found = etcdrpc.KVStub(channel).Range(etcdrpc.RangeRequest(**KEYS), timeout=3, metadata=metadata)
    for kv in found.kvs:
        save(kv.key, kv.value)
    create = etcdrpc.WatchCreateRequest(**KEYS, start_revision=found.header.revision + 1)
    requests = iter([etcdrpc.WatchRequest(create_request=create)])
    for response in etcdrpc.WatchStub(channel).Watch(requests, metadata=metadata):
        if response.canceled:
            return
        for event in response.events:
            save(event.kv.key, event.kv.value)


for endpoint in itertools.cycle(os.environ["ETCDCTL_ENDPOINTS"].split(",")):
    try:
        with grpc.insecure_channel(endpoint.removeprefix("http://"), OPTIONS if FIXED else None) as channel:
            follow(channel)
    except grpc.RpcError as error:
        print(endpoint, error.code(), flush=True)
    time.sleep(0.2)
