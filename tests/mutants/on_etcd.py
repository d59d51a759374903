"""Finds out on etcd, without kvorum, which mutants of services.py are broken.

python3 on_etcd.py [SCENARIO ...]

etcd and etcdctl must be in PATH. Each scenario runs all services on a new cluster, for about a minute.
The exit code is 1 if a correct service is broken.
"""

import asyncio
import base64
import itertools
import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter, defaultdict
from contextlib import ExitStack, suppress
from pathlib import Path

from services import MUTANTS, TTL, Client, Json, below, encode

SCENARIOS = ["kill", "pause", "isolate", "start", "restart", "majority", "cut-off"]
RECOVERY_SECONDS = 12
MAX_REQUESTS_PER_SECOND = 20
LOOP = asyncio.new_event_loop()


def url(port: int) -> str:
    return f"http://127.0.0.1:{port}"


def decode(kv: Json) -> int:
    return int(base64.b64decode(kv["value"]))


class Proxy:
    """Forwards TCP. A connection whose first bytes contain `blocked` is silent, and breaks when that ends."""

    def __init__(self, target: int) -> None:
        self.target = target
        self.blocked: bytes | None = None
        self.connections_by_second: Counter[int] = Counter()
        self.tasks: set[object] = set()  # The loop has only weak references to its tasks.
        start = asyncio.start_server(self.serve, "127.0.0.1", 0)
        self.url = url(asyncio.run_coroutine_threadsafe(start, LOOP).result().sockets[0].getsockname()[1])

    async def serve(self, client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        def is_blocked() -> bool:
            return self.blocked is not None and self.blocked in head

        async def copy(source: asyncio.StreamReader, sink: asyncio.StreamWriter, data: bytes) -> None:
            with suppress(OSError):
                while (
                    (data := data or await source.read(65536)) and not is_blocked() and not sink.is_closing()
                ):
                    sink.write(data)
                    data = b""
            while is_blocked():
                await asyncio.sleep(0.2)
            sink.close()

        self.tasks.add(asyncio.current_task())
        self.connections_by_second[int(time.monotonic())] += 1
        with suppress(OSError):
            head = await client.read(65536)
            server, to_server = await asyncio.open_connection("127.0.0.1", self.target)
            await asyncio.gather(copy(client, to_server, head), copy(server, to_client, b""))
        to_client.close()


class Cluster:
    def __init__(self, cleanup: ExitStack) -> None:
        self.cleanup = cleanup
        self.directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        self.ports = [self.reserve_port() for _ in range(3)]
        self.peers = [Proxy(self.reserve_port()) for _ in range(3)]
        self.members = [self.start(index) for index in range(3)]
        self.urls = [url(port) for port in self.ports]
        self.client = Client(self.urls[1:])
        first = Client(self.urls[:1]).call("kv/range", key=encode("/"))["header"]["member_id"]
        command = ["etcdctl", "--endpoints", ",".join(self.urls), "move-leader", f"{int(first):x}"]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)

    def reserve_port(self) -> int:
        """The socket stays bound, so that nobody else gets the port while its member is down."""
        holder = self.cleanup.enter_context(socket.socket())
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        return int(holder.getsockname()[1])

    def spawn(self, name: str, command: list[str], **variables: str) -> subprocess.Popen[bytes]:
        with (self.directory / f"{name}.out").open("w") as output:
            environment = {"PATH": os.environ["PATH"], **variables}
            process = subprocess.Popen(command, env=environment, stdout=output, stderr=subprocess.DEVNULL)
        self.cleanup.callback(process.wait)
        self.cleanup.callback(process.kill)
        return process

    def start(self, index: int) -> subprocess.Popen[bytes]:
        flags = {
            "name": f"m{index}",
            "unsafe-no-fsync": "true",
            "data-dir": self.directory / f"m{index}",
            "listen-client-urls": url(self.ports[index]),
            "advertise-client-urls": url(self.ports[index]),
            "listen-peer-urls": url(self.peers[index].target),
            "initial-advertise-peer-urls": self.peers[index].url,
            "initial-cluster": ",".join(f"m{i}={peer.url}" for i, peer in enumerate(self.peers)),
        }
        return self.spawn(f"m{index}", ["etcd", *(f"--{name}={value}" for name, value in flags.items())])

    def revision(self) -> int:
        return int(self.client.call("kv/range", key=encode("/"))["header"]["revision"])

    def compact(self) -> None:
        while not self.client.attempt("kv/compaction", revision=self.revision()):
            pass

    def change_keys(self, stop: threading.Event) -> None:
        """Writes each key of the caches only once, so that no later event repairs a missed one."""
        client = Client(self.urls[1:])
        for number in itertools.count():
            client.call("kv/put", key=encode(f"/cache/{number}"), value=encode("1"))
            if number % 2:
                client.call("kv/deleterange", key=encode(f"/cache/{number - 10}"))
            if stop.wait(0.25):
                return


class Service:
    def __init__(self, cluster: Cluster, kind: str, without: str) -> None:
        self.cluster, self.kind, self.without = cluster, kind, without
        self.name = f"{kind}-{without}"
        self.prefix = "/cache" if kind == "cache" else f"/{self.name}"
        command = [
            sys.executable,
            str(Path(__file__).with_name("services.py")),
            kind,
            "--prefix",
            self.prefix,
        ]
        command += [] if without == "correct" else ["--without", without]
        self.instances = {}
        for _ in range(2 if kind == "election" else 1):
            proxies = [Proxy(port) for port in cluster.ports]
            process = cluster.spawn(
                self.name, command, ETCD_ENDPOINTS=",".join(proxy.url for proxy in proxies)
            )
            self.instances[process] = proxies

    def workers(self, since: int) -> list[int]:
        """Returns the processes that wrote the work key after a revision, the latest first."""
        found, revision, key = [], 0, encode(f"{self.prefix}/work")
        while kvs := self.cluster.client.call("kv/range", key=key, revision=revision).get("kvs"):
            if (revision := int(kvs[0]["mod_revision"]) - 1) < since:
                break
            found.append(decode(kvs[0]))
        return found

    def active(self, since: int) -> subprocess.Popen[bytes]:
        latest = self.workers(since)[:1]
        return max(self.instances, key=lambda process: process.pid in latest)

    def problem(self, since: int) -> str | None:
        for process, proxies in self.instances.items():
            if process.poll() is not None:
                return "exited"
            # Each request has its own connection.
            rates = sum((proxy.connections_by_second.copy() for proxy in proxies), Counter[int]())
            if max(rates.values(), default=0) > MAX_REQUESTS_PER_SECOND:
                return "request storm"
        kvs = self.cluster.client.call("kv/range", **below(self.prefix)).get("kvs", [])
        if self.kind == "cache":
            lines = (self.cluster.directory / f"{self.name}.out").read_text().splitlines()
            return (
                None
                if lines and json.loads(lines[-1]) == {kv["key"]: kv["value"] for kv in kvs}
                else "stale cache"
            )
        if self.kind == "registration":
            return None if kvs else "not registered"
        if self.kind == "election":
            return ["nobody works", None, "both work"][len(set(self.workers(since)))]
        if not kvs or int(kvs[-1]["mod_revision"]) <= since:
            return "no writes"
        return None if decode(kvs[-1]) == len(kvs) - 1 else "lost writes"


def cause(scenario: str, cluster: Cluster, services: list[Service]) -> None:
    """The first member is the leader, and the one that all services use."""
    members = cluster.members
    if scenario == "kill":
        members[0].kill()
    elif scenario == "pause":
        members[0].send_signal(signal.SIGSTOP)
    elif scenario == "isolate":
        # A member names its own URL in the header X-PeerURLs.
        for index, peer in enumerate(cluster.peers):
            peer.blocked = cluster.peers[0].url.encode() if index else b""
    elif scenario == "restart":
        for index, member in enumerate(members):
            member.terminate()
            member.wait()
            cluster.compact()
            time.sleep(1)
            members[index] = cluster.start(index)
            Client([cluster.urls[index]]).call("kv/range", key=encode("/"))
    elif scenario == "majority":
        for member in members[:2]:
            member.kill()
        time.sleep(5)
        members[:2] = [cluster.start(0), cluster.start(1)]
        cluster.compact()
    elif scenario == "cut-off":
        proxies = [proxy for service in services for proxy in service.instances[service.active(0)]]
        for proxy in proxies:
            proxy.blocked = b""
        time.sleep(2 * TTL)
        cluster.compact()
        for proxy in proxies:
            proxy.blocked = None


def run(scenario: str, cluster: Cluster) -> dict[Service, str | None]:
    if scenario == "start":
        cluster.members[0].kill()
        cluster.revision()
    services = [
        Service(cluster, kind, line) for kind, lines in MUTANTS.items() for line in ["correct", *lines]
    ]
    time.sleep(10)
    if scenario != "start" and (early := [service.name for service in services if service.problem(0)]):
        sys.exit(f"broken before the fault: {', '.join(early)}")
    stop = threading.Event()
    threading.Thread(target=cluster.change_keys, args=(stop,), daemon=True).start()
    time.sleep(3)
    cause(scenario, cluster, services)
    time.sleep(RECOVERY_SECONDS)
    stop.set()
    since = cluster.revision()
    time.sleep(4)
    problems = {service: service.problem(since) for service in services}
    # Only the end of the holder shows whether the other instance is still a candidate.
    holders = {s: s.active(since) for s in services if s.kind == "election" and not problems[s]}
    for holder in holders.values():
        holder.kill()
    time.sleep(2 * TTL)
    return problems | {
        service: "no successor" for service, old in holders.items() if service.active(since) is old
    }


def main() -> None:
    scenarios = sys.argv[1:] or SCENARIOS
    if not set(scenarios) <= set(SCENARIOS):
        sys.exit(f"the scenarios are {', '.join(SCENARIOS)}")
    threading.Thread(target=LOOP.run_forever, daemon=True).start()
    table: dict[tuple[str, str], list[str]] = defaultdict(list)
    for scenario in scenarios:
        with ExitStack() as cleanup:
            for service, problem in run(scenario, Cluster(cleanup)).items():
                table[service.kind, service.without] += [f"{scenario}: {problem}"] if problem else []
    print("| Service | Without | On etcd |\n|---|---|---|")
    for (kind, without), problems in table.items():
        print(f"| {kind} | {without} | {'; '.join(problems) or 'fine'} |")
    sys.exit(any(table[kind, "correct"] for kind in MUTANTS))


if __name__ == "__main__":
    main()
