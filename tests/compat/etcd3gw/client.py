"""Uses the server at the port in the first argument with etcd3gw, and prints what the client has seen."""

import base64
import itertools
import json
import sys
from concurrent.futures import ThreadPoolExecutor

import etcd3gw

PORTS = 6000
SERVICES = 96
OPERATIONS_PER_TRANSACTION = 100


def connect():
    return etcd3gw.client(host="127.0.0.1", port=int(sys.argv[1]))


def take(events, count):
    return [(event.get("type", "PUT"), event["kv"]["key"].decode()) for event in itertools.islice(events, count)]


def large_delete(client):
    """One revision whose response is far larger than a buffer."""
    keys = (base64.b64encode(f"ports/{number:036}".encode()).decode() for number in range(PORTS))
    while batch := list(itertools.islice(keys, OPERATIONS_PER_TRANSACTION)):
        client.transaction({"success": [{"request_put": {"key": key}} for key in batch]})
    events, cancel = client.watch_prefix("ports/")
    client.delete_prefix("ports/")
    seen = take(events, PORTS)
    cancel()
    return seen


def catch_up(client):
    events, cancel = client.watch_prefix("ports/", start_revision=1)
    seen = take(events, 2 * PORTS)
    cancel()
    return seen


def concurrent_writers(client):
    events, cancel = client.watch_prefix("services/")
    with ThreadPoolExecutor(8) as writers:
        list(writers.map(lambda number: connect().put(f"services/{number}", "up"), range(SERVICES)))
    seen = sorted(take(events, SERVICES))
    cancel()
    return seen


def lock(client):
    first, second = client.lock("job", ttl=600), client.lock("job", ttl=600)
    return [first.acquire(), second.acquire(), first.refresh(), first.release(), second.acquire()]


print(json.dumps({step.__name__: step(connect()) for step in (large_delete, catch_up, concurrent_writers, lock)}))
