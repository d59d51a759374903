"""A test cluster: the HTTP API of `kvorum test-cluster`, and the commands that use its members."""

from __future__ import annotations

import base64
import json
import os
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from typing import TYPE_CHECKING, Any, ClassVar, Literal, TypedDict
from urllib.parse import quote, unquote, urlencode

from ._process import KvorumError, Process, find_binary, run

if TYPE_CHECKING:
    from typing_extensions import Self, Unpack

# pytest would print the arguments of these functions, which can be passwords.
__tracebackhide__ = True

# Longer than the cluster waits for a leader, so that its own error arrives first.
TIMEOUT_SECS = 60.0
SCHEDULE_TIMEOUT_SECS = 600.0

Format = Literal["json", "html", "svg", "text"]


class Options(TypedDict, total=False):
    """The flags of `kvorum test-cluster`, and the timeout in seconds for the start and for each call."""

    members: int
    errors: Literal["etcd", "kvorum"]
    member_flags: Sequence[str]
    tls: bool
    root_password: str
    program: str
    log_level: Literal["debug", "info", "warn", "error"]
    timeout: float
    attach: bool
    """Inside `kvorum run` or `explore`, use that cluster. The flags then have no effect."""


class Selector(TypedDict, total=False):
    """Which requests or watchers a fault affects. The default is the next write, or all watchers."""

    prefix: str
    client: str
    method: str
    count: int
    probability: float


class Member(TypedDict):
    """A member, with its active faults."""

    name: str
    id: str
    client_url: str
    state: str
    is_leader: bool
    term: int
    faults: list[str]


def start_cluster(**options: Unpack[Options]) -> Cluster:
    """Starts a cluster, by default of three members. It ends with `close`, `with`, or this process."""
    return Starter.start(options)


def _start(options: Options) -> Cluster:
    timeout = options.get("timeout", TIMEOUT_SECS)
    if options.get("attach") and os.environ.get("KVORUM_TEST_ENDPOINTS"):
        return _attach_as_client(os.environ, timeout)
    binary = find_binary()
    process = Process(binary, ["test-cluster", *_flags(options)], timeout)
    return Cluster(process.ready, binary, options.get("root_password"), timeout, process)


class Starter:
    """The plugin for pytest replaces this function, to see the clusters of a test or to supply them."""

    start: Callable[[Options], Cluster] = _start


def _attach_as_client(variables: Mapping[str, str], timeout: float) -> Cluster:
    password = variables.get("ETCDCTL_USER", "").partition("root:")[2]
    cluster = attach_cluster(root_password=password or None, timeout=timeout)
    # Faults of clients affect only these.
    cluster.endpoints = variables["KVORUM_TEST_ENDPOINTS"].split(",")
    return cluster


def _flags(options: Options) -> list[str]:
    return [f"--{option}" for option in _options({**options, "attach": None, "timeout": None})]


def start_server(**options: Unpack[Options]) -> Cluster:
    """Starts one server, which is a cluster of one member."""
    options["members"] = 1
    return start_cluster(**options)


def attach_cluster(*, root_password: str | None = None, timeout: float = TIMEOUT_SECS) -> Cluster:
    """Returns the cluster of the `kvorum run` that has started this program."""
    control = os.environ.get("KVORUM_TEST_CLUSTER", "")
    if not control.startswith("http://"):
        raise KvorumError("$KVORUM_TEST_CLUSTER has no URL; run this program with `kvorum run`")
    return Cluster(json.loads(_request(control, "GET", "/", timeout)), find_binary(), root_password, timeout)


def _options(options: Mapping[str, object]) -> list[str]:
    """Returns `name=value` for each option that has a value."""
    return [
        f"{name.replace('_', '-')}={' '.join(value) if isinstance(value, (list, tuple)) else value}"
        for name, value in options.items()
        if value is not None
    ]


def _request(control: str, method: str, path: str, timeout: float, body: str = "") -> str:
    name = f"{method} {path}"
    try:
        # Unlike urllib, this uses no proxy.
        with closing(HTTPConnection(control.removeprefix("http://").rstrip("/"), timeout=timeout)) as http:
            http.request(method, path, body.encode())
            response = http.getresponse()
            text = response.read().decode()
    except TimeoutError:
        raise KvorumError(f"{name} has no answer after {timeout} s; raise the timeout") from None
    except (OSError, HTTPException) as error:
        raise KvorumError(f"{name}: {error}; the cluster has probably stopped, see its log") from None
    if response.status != 200:
        is_json = response.getheader("content-type") == "application/json"
        raise KvorumError(f"{name}: {json.loads(text)['error'] if is_json else text}")
    if method == "POST" and (verdict := response.getheader("kvorum-failed")):
        failure = KvorumError(f"the schedule has failed: {unquote(verdict)}")
        failure.report = text
        raise failure
    return text


class Cluster:
    """A running cluster. An action returns when it has taken effect. Each failure is a KvorumError.

    A member is "m1", "m2", ..., "leader", "follower" or "all". A duration is a text such as "200ms".
    """

    # Those that this process has started and not closed.
    _open: ClassVar[list[Cluster]] = []

    def __init__(
        self,
        ready: Mapping[str, Any],
        binary: str,
        root_password: str | None,
        timeout: float,
        process: Process | None = None,
    ) -> None:
        self.endpoints: list[str] = ready["endpoints"]
        """The client URLs at the start. `members` also has those of added members."""
        self.control: str = ready["control"]
        """The URL of the HTTP API."""
        self.pid: int = ready["pid"]
        self.cacert: str | None = ready.get("cacert")
        """With `tls`, this, `cert` and `key` are the paths of the files that a client needs."""
        self.cert: str | None = ready.get("cert")
        self.key: str | None = ready.get("key")
        self.timeout = timeout
        """Each call fails after so many seconds."""
        self._binary, self._root_password, self._process = binary, root_password, process
        self._allows_faults_without_effect = False
        self._is_unchecked = False
        if process:
            Cluster._open.append(self)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, error_type: object, *_: object) -> None:
        if error_type:
            self.allow_faults_without_effect()
        self.close()

    def close(self) -> None:
        """Ends the cluster, unless it is attached, and writes its log to standard error.

        Then it fails if a fault has had no effect.
        """
        if not self._process:
            return
        failure = self._take_failure()
        Cluster._open.remove(self)
        process, self._process = self._process, None
        sys.stderr.write(process.end(self.timeout))
        if failure:
            raise failure

    def allow_faults_without_effect(self) -> None:
        """Lets the current test pass although one of its faults affects nothing."""
        self._allows_faults_without_effect = self._is_unchecked = True

    def _take_failure(self) -> KvorumError | None:
        """Ends a test. Returns the error for its faults that have had no effect, if there are any."""
        is_allowed, self._allows_faults_without_effect = self._allows_faults_without_effect, False
        self._is_unchecked = False
        try:
            faults = json.loads(self._request("POST", "/faults-without-effect"))["faults"]
        except KvorumError as error:
            return None if is_allowed else error
        if is_allowed or not faults:
            return None
        advice = "If the test expects that, call allow_faults_without_effect() of the cluster."
        return KvorumError("\n".join([*faults, advice]))

    def log(self) -> str:
        """Returns the last 64 KiB of the members' log. It is empty if the cluster is attached or closed."""
        return self._process.log() if self._process else ""

    # Keys. These commands go to the leader.

    def put(self, key: str, value: str) -> None:
        """Writes a key."""
        if not isinstance(key, str) or not isinstance(value, str):
            raise TypeError("the key and the value must be str")
        # Standard input can be longer than an argument, but not empty.
        self._run(["etcdctl", "put", "--", key, *([] if value else [""])], value)

    def get(self, key: str) -> str | None:
        """Returns the value of a key, or None if there is no such key."""
        found = json.loads(self.etcdctl("get", "--write-out=json", "--", key)).get("kvs")
        return base64.b64decode(found[0].get("value", "")).decode(errors="replace") if found else None

    def etcdctl(self, *arguments: str) -> str:
        """Runs `kvorum etcdctl` and returns its output."""
        return self._run(["etcdctl", *arguments])

    def save_state(self, file: str | os.PathLike[str], *flags: str) -> None:
        """Saves the keys in a file. The flags are those of `kvorum state`, such as "--prefix=/jobs/"."""
        self._run(["state", "save", *flags, "--", os.fspath(file)])

    def diff_state(self, file: str | os.PathLike[str], *flags: str) -> str:
        """Returns the keys that differ from the saved ones, as text. It is empty if none does."""
        return self._run(["state", "diff", *flags, "--", os.fspath(file)])

    def reset_state(self, file: str | os.PathLike[str], *flags: str) -> None:
        """Puts the saved keys back, and deletes the added ones."""
        self._run(["state", "reset", *flags, "--", os.fspath(file)])

    def _run(self, arguments: Sequence[str], stdin: str = "") -> str:
        settings = {
            "ENDPOINTS": self.leader()["client_url"],
            "CACERT": self.cacert,
            "CERT": self.cert,
            "KEY": self.key,
            "USER": self._root_password and f"root:{self._root_password}",
        }
        variables = {f"ETCDCTL_{name}": value for name, value in settings.items() if value}
        return run(self._binary, arguments, variables, stdin, self.timeout)

    # Queries, reports and schedules.

    def members(self) -> list[Member]:
        """Returns the members."""
        members: list[Member] = json.loads(self._request("GET", "/members"))["members"]
        return members

    def leader(self) -> Member:
        """Waits for a leader that a majority follows. Fails at once if there can be none."""
        leader: Member = json.loads(self._request("GET", "/leader"))
        return leader

    def report(self, format: Format = "json") -> str:
        """Returns what has happened since the start."""
        return self._request("GET", f"/report?format={quote(format)}")

    def schedule(
        self,
        text: str,
        *,
        format: Format = "json",
        max_unavailable: str | None = None,
        timeout: float = SCHEDULE_TIMEOUT_SECS,
    ) -> str:
        """Runs a fault schedule and returns its report. Fails if the report's verdict is a failure."""
        query = {"format": format, **({"max-unavailable": max_unavailable} if max_unavailable else {})}
        self._is_unchecked = True
        return _request(self.control, "POST", f"/schedule?{urlencode(query)}", timeout, text)

    def _request(self, method: str, path: str) -> str:
        return _request(self.control, method, path, self.timeout)

    # Actions.

    def do(self, *words: str) -> None:
        """Applies any action. A word such as "count=2" is an option."""
        # The server explains what is wrong with a number in place of a duration.
        words = tuple(map(str, words))
        path = "/".join(quote(word, safe="") for word in words if "=" not in word)
        query = urlencode([word.partition("=")[::2] for word in words if "=" in word])
        self._is_unchecked = True
        self._request("POST", f"/{path}?{query}" if query else f"/{path}")

    def start(self) -> None:
        """Begins the faults of `kvorum run --start request`."""
        self.do("start")

    def add_client(self, client: str) -> list[str]:
        """Returns endpoints for this named client only."""
        answer = self._request("POST", f"/add-client/{quote(client, safe='')}")
        endpoints: list[str] = json.loads(answer)["endpoints"]
        return endpoints

    def expire_lease(self, lease: str) -> None:
        """Ends the lease of this key, the lease with this ID, or "all"."""
        self.do("expire-lease", f"key={lease}")

    def kill(self, member: str) -> None:
        """Ends a member at once, as SIGKILL does."""
        self.do("kill", member)

    def stop(self, member: str) -> None:
        """Shuts a member down gracefully."""
        self.do("stop", member)

    def restart(self, member: str) -> None:
        """Starts a member again. "all" starts those that are down."""
        self.do("restart", member)

    def pause(self, member: str) -> None:
        """Makes a member hang with open connections, as SIGSTOP does."""
        self.do("pause", member)

    def resume(self, member: str) -> None:
        """Ends a pause."""
        self.do("resume", member)

    def cut(self, sender: str, receiver: str) -> None:
        """Lets nothing pass from one member to another. The other direction still works."""
        self.do("cut", sender, receiver)

    def isolate(self, member: str) -> None:
        """Cuts a member off from all others."""
        self.do("isolate", member)

    def partition(self, *groups: str) -> None:
        """Cuts the network between groups, such as "m1,m2" and "m3"."""
        self.do("partition", *groups)

    def delay_network(self, member: str, duration: str) -> None:
        """Delays what a member sends to others and gets from them."""
        self.do("delay-network", member, duration)

    def no_leader(self, duration: str) -> None:
        """Returns when no member has a leader, and keeps it so for the duration."""
        self.do("no-leader", duration)

    def heal(self) -> None:
        """Ends all faults. Members that are down stay down."""
        self.do("heal")

    def delay_disk(self, member: str, duration: str) -> None:
        """Delays each sync of a member's log."""
        self.do("delay-disk", member, duration)

    def fail_disk(self, member: str) -> None:
        """Makes a member's next sync fail, so that it stops."""
        self.do("fail-disk", member)

    def fill_disk(self, member: str) -> None:
        """Makes a member refuse writes, as with a full disk."""
        self.do("fill-disk", member)

    def free_disk(self, member: str) -> None:
        """Makes a member with a full disk accept writes again."""
        self.do("free-disk", member)

    def move_leader(self, member: str) -> None:
        """Transfers leadership to a member."""
        self.do("move-leader", member)

    def add_member(self) -> None:
        """Adds a member and starts it."""
        self.do("add-member")

    def remove_member(self, member: str) -> None:
        """Removes a member from the cluster."""
        self.do("remove-member", member)

    def advance_clock(self, duration: str) -> None:
        """Lets leases expire as if the duration had passed."""
        self.do("advance-clock", duration)

    def isolate_client(self, client: str) -> None:
        """Lets nothing pass between a named client and the members."""
        self.do("isolate-client", client)

    def delay_client(self, client: str, duration: str) -> None:
        """Delays what a named client sends and gets."""
        self.do("delay-client", client, duration)

    def drop_connections(self, client: str) -> None:
        """Breaks the connections of a named client."""
        self.do("drop-connections", client)

    def lose_response(self, **selector: Unpack[Selector]) -> None:
        """Applies a write, and answers that it timed out."""
        self.do("lose-response", *_options(selector))

    def fail_request(self, error: str, **selector: Unpack[Selector]) -> None:
        """Refuses a request with an error of etcd, such as "leader-changed"."""
        self.do("fail-request", error, *_options(selector))

    def delay_request(self, duration: str, **selector: Unpack[Selector]) -> None:
        """Applies a request late, even if its client has given up."""
        self.do("delay-request", duration, *_options(selector))

    def late_write(self, **selector: Unpack[Selector]) -> None:
        """Answers that a write timed out, and applies it after the next one to its key."""
        self.do("late-write", *_options(selector))

    def hold_response(self, **selector: Unpack[Selector]) -> None:
        """Applies a write, and stays silent until its client gives up, or for 7 seconds."""
        self.do("hold-response", *_options(selector))

    def fail_read(self, **selector: Unpack[Selector]) -> None:
        """Refuses a read and its repetitions, until its client gives up."""
        self.do("fail-read", *_options(selector))

    def advance_revision(self) -> None:
        """Puts and deletes a key, as another client could."""
        self.do("advance-revision")

    def hold_watch(self, **selector: Unpack[Selector]) -> None:
        """Holds back the events of watchers until the faults are healed."""
        self.do("hold-watch", *_options(selector))

    def delay_watch(self, duration: str, **selector: Unpack[Selector]) -> None:
        """Delays the events of watchers."""
        self.do("delay-watch", duration, *_options(selector))

    def cancel_watch(self, **selector: Unpack[Selector]) -> None:
        """Ends the streams of watchers with an error."""
        self.do("cancel-watch", *_options(selector))

    def compact(self) -> None:
        """Compacts up to the current revision."""
        self.do("compact")

    def compact_watch(self, **selector: Unpack[Selector]) -> None:
        """Lets a compaction pass watchers, and ends all holds of watchers."""
        self.do("compact-watch", *_options(selector))

    def hold_renewals(self, lease: str) -> None:
        """Answers no renewal of a lease until it has expired. It takes a key, an ID, one or all."""
        self.do("hold-renewals", f"key={lease}")

    def expire_tokens(self) -> None:
        """Lets all tokens of logins expire."""
        self.do("expire-tokens")

    def save_snapshot(self) -> None:
        """Saves a snapshot, which can be restored later."""
        self.do("save-snapshot")

    def restore_snapshot(self) -> None:
        """Restores the saved snapshot on all members, so that the revision goes back."""
        self.do("restore-snapshot")

    def quiet(self) -> None:
        """Ends all faults and schedules, and restarts the members that are down."""
        self.do("quiet")
