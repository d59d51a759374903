"""Four correct services, from which one line of error handling can be removed by name.

ETCD_ENDPOINTS=http://127.0.0.1:2379,... python3 services.py cache --without resume-revision

Unit tests judge the files in traces/. To record one, run the service under `kvorum failover --within 10s
--endpoints-variable ETCD_ENDPOINTS --save-traces DIRECTORY`, the election also with `--clients a,b`.
`retry`, `resume-revision` and `forget-deleted` fail only with a --probe that compares the keys.
`pause` matters only during a fault, which `failover` does not judge.
"""

import argparse
import base64
import itertools
import json
import os
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException, HTTPResponse
from typing import Any

MUTANTS = {
    "cache": [
        "keepalive",
        "next-endpoint",
        "catch",
        "pause",
        "require-leader",
        "watch-again",
        "resume-revision",
        "list-again",
        "forget-deleted",
    ],
    "registration": ["timeout", "next-endpoint", "require-leader", "new-lease", "put-again"],
    "election": ["timeout", "next-endpoint", "step-down", "campaign-again"],
    "writer": ["timeout", "next-endpoint", "catch", "pause", "require-leader", "retry"],
}
TTL = 5
TIMEOUT = 1.0
ERRORS = (OSError, HTTPException, json.JSONDecodeError)
Json = dict[str, Any]


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def below(prefix: str) -> Json:
    return {"key": encode(prefix + "/"), "range_end": encode(prefix + "0")}


def read(response: HTTPResponse) -> Json:
    """Returns the next message. Raises at an error and at the end of a stream."""
    message = json.loads(response.readline())
    if response.status != 200 or "error" in message:
        raise HTTPException(message)
    return dict(message.get("result", message))


class Client:
    def __init__(self, endpoints: list[str], without: str | None = None) -> None:
        self.addresses = [endpoint.removeprefix("http://") for endpoint in endpoints]
        self.without = without
        self.timeout = TIMEOUT if self.has("timeout") else None
        self.headers = {"Grpc-Metadata-Hasleader": "true"} if self.has("require-leader") else {}

    def has(self, line: str) -> bool:
        return line != self.without

    @contextmanager
    def handling_errors(self) -> Iterator[None]:
        try:
            yield
        except ERRORS:
            if not self.has("catch"):
                raise
            if self.has("next-endpoint"):
                self.addresses.append(self.addresses.pop(0))
            if self.has("pause"):
                time.sleep(0.5)

    @contextmanager
    def post(self, path: str, body: Json) -> Iterator[HTTPConnection]:
        with closing(HTTPConnection(self.addresses[0], timeout=self.timeout)) as connection:
            connection.request("POST", f"/v3/{path}", json.dumps(body), self.headers)
            yield connection

    def attempt(self, path: str, **body: object) -> Json | None:
        with self.handling_errors(), self.post(path, body) as connection:
            return read(connection.getresponse())
        return None

    def call(self, path: str, **body: object) -> Json:
        while (answer := self.attempt(path, **body)) is None and self.has("retry"):
            pass
        return answer or {}

    def grant(self) -> str:
        return str(self.call("lease/grant", TTL=TTL)["ID"])

    def renew(self, lease: str) -> bool:
        return int(self.call("lease/keepalive", ID=lease).get("TTL", 0)) > 0

    def watch(self, request: Json) -> Iterator[Json]:
        with self.handling_errors(), self.post("watch", {"create_request": request}) as connection:
            stream, response = connection.sock, connection.getresponse()
            stream.settimeout(None)
            if self.has("keepalive"):
                threading.Thread(target=keepalive, args=(self.addresses[0], stream), daemon=True).start()
            while True:
                yield read(response)


def keepalive(address: str, stream: socket.socket) -> None:
    """Ends the stream when its member is silent. Like a ping of HTTP/2, this needs no leader."""
    with suppress(*ERRORS):
        while stream.fileno() >= 0:
            with closing(HTTPConnection(address, timeout=2 * TIMEOUT)) as connection:
                connection.request("GET", "/version")
                connection.getresponse().read()
            time.sleep(2)
    with suppress(OSError):
        stream.shutdown(socket.SHUT_RDWR)


def cache(client: Client, prefix: str) -> None:
    """Keeps a copy of the keys below the prefix, and prints it after each change."""
    copy: dict[str, str] = {}

    def load() -> int:
        answer = client.call("kv/range", **below(prefix))
        if client.has("forget-deleted"):
            copy.clear()
        copy.update({kv["key"]: kv.get("value", "") for kv in answer.get("kvs", [])})
        print(json.dumps(copy), flush=True)
        return int(answer["header"]["revision"]) + 1

    start = load()
    while True:
        for message in client.watch({**below(prefix), "start_revision": start}):
            if message.get("canceled"):
                time.sleep(0.5)
                if client.has("list-again"):
                    start = load()
                break
            for event in message.get("events", []):
                kv = event["kv"]
                if event.get("type") == "DELETE":
                    copy.pop(kv["key"], None)
                else:
                    copy[kv["key"]] = kv.get("value", "")
                start = int(kv["mod_revision"]) + 1
                print(json.dumps(copy), flush=True)
        if not client.has("resume-revision"):
            start = 0
        if not client.has("watch-again"):
            return


def registration(client: Client, prefix: str) -> None:
    """Keeps a key in the store for as long as the process lives."""
    lease, is_registered = client.grant(), False
    while True:
        if not is_registered:
            is_registered = bool(client.attempt("kv/put", key=encode(f"{prefix}/instance"), lease=lease))
        time.sleep(1)
        if not client.renew(lease):
            if client.has("new-lease"):
                lease = client.grant()
            if client.has("put-again"):
                is_registered = False


def election(client: Client, prefix: str) -> None:
    """Writes its process ID to the work key each second, while it holds the lock."""
    lock, name = encode(f"{prefix}/lock"), encode(str(os.getpid()))

    def acquire(lease: str) -> bool:
        answer = client.attempt(
            "kv/txn",
            compare=[{"key": lock, "target": "CREATE", "create_revision": 0}],
            success=[{"request_put": {"key": lock, "value": name, "lease": lease}}],
            failure=[{"request_range": {"key": lock}}],
        )
        if answer is None:
            return False
        # An earlier attempt may have succeeded and lost its response.
        return bool(
            answer.get("succeeded") or answer["responses"][0]["response_range"]["kvs"][0]["lease"] == lease
        )

    while True:
        lease = client.grant()
        while not acquire(lease):
            time.sleep(1)
            if not client.renew(lease):
                lease = client.grant()
        # Each write directly follows a renewal, so a failed one is not repeated.
        while client.renew(lease) or not client.has("step-down"):
            client.attempt("kv/put", key=encode(f"{prefix}/work"), value=name)
            time.sleep(1)
        if not client.has("campaign-again"):
            return


def writer(client: Client, prefix: str) -> None:
    """Writes numbered keys, of which none may be missing."""
    for number in itertools.count():
        client.call("kv/put", key=encode(f"{prefix}/{number:06}"), value=encode(str(number)))
        time.sleep(1)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("service", choices=MUTANTS)
    parser.add_argument("--without", help="the line of error handling to remove")
    parser.add_argument("--prefix", default="/service")
    args = parser.parse_args()
    if args.without not in [None, *MUTANTS[args.service]]:
        parser.error(f"--without takes one of {', '.join(MUTANTS[args.service])}")
    service = {"cache": cache, "registration": registration, "election": election, "writer": writer}[
        args.service
    ]
    service(Client(os.environ["ETCD_ENDPOINTS"].split(","), args.without), args.prefix)
    # A real server lives on when one of its background tasks has ended.
    threading.Event().wait()


if __name__ == "__main__":
    main()
