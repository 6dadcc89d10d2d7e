"""Clients of etcd with several endpoints. Each runs in its own thread while members are killed.

gRPC's load balancing switches to another member (pick_first: the first reachable member of the
list), as in applications that use gRPC. The client itself decides what to repeat. A watch resumes
at the last received revision plus one. A keep-alive opens a new stream. A write is never repeated.
"""

import json
import subprocess
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc

from integration.etcd.services.compared_systems import stub
from integration.support.etcd_tools import BINARIES
from metastore.etcd.protocol.messages import lock as locks
from metastore.etcd.protocol.messages import rpc

STATUS_TIMEOUT_S = 20.0
AGAIN_S = 0.05  # between two attempts to open a stream
HAS_LEADER = (("hasleader", "true"),)
NO_LEADER = ("UNAVAILABLE", "etcdserver: no leader")
TIMED_OUT = ("UNAVAILABLE", "etcdserver: request timed out")
CHANNEL_OPTIONS = [
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 500),
    ("grpc.use_local_subchannel_pool", 1),  # each client has its own connections
    ("grpc.enable_http_proxy", 0),
]


class EtcdChannel:
    """Calls methods by name, e.g. call("KV/Put", rpc.PutRequest(key=b"k"))."""

    def __init__(self, endpoints: Sequence[str]) -> None:
        places = ",".join(url.removeprefix("http://") for url in endpoints)
        self._channel = grpc.insecure_channel(f"ipv4:{places}", CHANNEL_OPTIONS)

    def call(self, method: str, request: Any, timeout_s: float | None = STATUS_TIMEOUT_S) -> Any:
        """Calls a unary method and returns its response. Raises grpc.RpcError."""
        return stub(self._channel, method.partition("/")[2])(request, timeout=timeout_s)

    def stream(self, method: str, requests: Iterator[Any], timeout_s: float | None = None) -> Any:
        """Opens a stream that requires a leader. Returns an iterator over the responses."""
        ask = stub(self._channel, method.partition("/")[2])
        return ask(requests, timeout=timeout_s, metadata=HAS_LEADER)

    def put(self, key: bytes, value: bytes, lease: int = 0, timeout_s: float | None = 5.0) -> int:
        """Writes a key and returns the revision of the write. Raises grpc.RpcError."""
        request = rpc.PutRequest(key=key, value=value, lease=lease)
        return int(self.call("KV/Put", request, timeout_s).header.revision)

    def put_or_none(self, key: bytes, value: bytes) -> int | None:
        try:
            return self.put(key, value)
        except grpc.RpcError:
            return None

    def all_keys(self, prefix: bytes) -> list[Any]:
        """Returns all keys with this prefix, sorted by the revision that wrote them."""
        target = rpc.RangeRequest.SortTarget.Value("MOD")
        end = prefix[:-1] + bytes([prefix[-1] + 1])
        request = rpc.RangeRequest(key=prefix, range_end=end, sort_target=target, sort_order=1)
        return list(self.call("KV/Range", request).kvs)

    def close(self) -> None:
        self._channel.close()


class Worker:
    """Repeats one task in its own thread, on its own channel, until it is stopped."""

    def __init__(self, endpoints: Sequence[str]) -> None:
        self.channel = EtcdChannel(endpoints)
        self.refusals: list[tuple[str, str]] = []
        self.broken: list[BaseException] = []  # errors that no etcd server may cause
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        self._stopped.set()
        self.channel.close()
        self._thread.join(STATUS_TIMEOUT_S)

    def step(self) -> None:
        """Performs the task once. If it raises grpc.RpcError, the task is repeated."""
        raise NotImplementedError

    def until_stopped(self, request: Any) -> Iterator[Any]:
        """Yields the request and keeps the stream open until the worker is stopped."""
        yield request
        self._stopped.wait()

    def _run(self) -> None:
        while not self._stopped.is_set():
            try:
                self.step()
            except grpc.RpcError as error:
                self.refusals.append((error.code().name, error.details()))
                self._stopped.wait(AGAIN_S)
            except ValueError:  # the channel is closed
                self._stopped.wait(AGAIN_S)
            except BaseException as error:
                self.broken.append(error)
                return


class Writer(Worker):
    """Writes a new key each time. `acknowledged` maps the written keys to their revisions."""

    def __init__(self, endpoints: Sequence[str], prefix: bytes) -> None:
        super().__init__(endpoints)
        self._prefix = prefix
        self._tried = 0
        self.acknowledged: dict[bytes, int] = {}

    def step(self) -> None:
        self._tried += 1
        key = self._prefix + b"%06d" % self._tried
        self.acknowledged[key] = self.channel.put(key, key)


class Watcher(Worker):
    """Watches a prefix. `seen` contains (revision, key) of each event, in order of arrival."""

    def __init__(self, endpoints: Sequence[str], prefix: bytes, start_revision: int) -> None:
        super().__init__(endpoints)
        self._create = rpc.WatchCreateRequest(key=prefix, range_end=prefix[:-1] + b"\xff")
        self._next_revision = start_revision
        self.seen: list[tuple[int, bytes]] = []

    def step(self) -> None:
        self._create.start_revision = self._next_revision
        request = rpc.WatchRequest(create_request=self._create)
        for response in self.channel.stream("Watch/Watch", self.until_stopped(request)):
            self.seen += [(event.kv.mod_revision, event.kv.key) for event in response.events]
            if response.events:
                self._next_revision = self.seen[-1][0] + 1


class LeaseRenewer(Worker):
    """Keeps one lease alive. `answers` contains the TTLs from the responses, or 0 if the lease was
    lost.
    """

    INTERVAL_S = 0.3

    def __init__(self, endpoints: Sequence[str], ttl_s: int) -> None:
        super().__init__(endpoints)
        granted = self.channel.call("Lease/LeaseGrant", rpc.LeaseGrantRequest(TTL=ttl_s))
        self.lease = int(granted.ID)
        self.answers: list[int] = []

    def step(self) -> None:
        for answer in self.channel.stream("Lease/LeaseKeepAlive", self._requests()):
            self.answers.append(answer.TTL)

    def _requests(self) -> Iterator[Any]:
        while not self._stopped.is_set():
            yield rpc.LeaseKeepAliveRequest(ID=self.lease)
            self._stopped.wait(self.INTERVAL_S)


class LockWaiter(Worker):
    """Waits for a lock with its own lease, and switches members as often as needed."""

    def __init__(self, endpoints: Sequence[str], name: bytes, lease: int) -> None:
        super().__init__(endpoints)
        self._request = locks.LockRequest(name=name, lease=lease)
        self.key = b""  # set when the lock is acquired

    def step(self) -> None:
        self.key = self.channel.call("Lock/Lock", self._request, None).key
        self._stopped.wait()


class EtcdctlWatch:
    """A watch through etcdctl, which resumes without help. `other_lines` contains all other output,
    including errors.
    """

    def __init__(self, endpoints: Sequence[str], prefix: bytes, start_revision: int) -> None:
        self.seen: list[tuple[int, bytes]] = []
        self.other_lines: list[str] = []
        command = [str(BINARIES / "etcdctl"), "--endpoints", ",".join(endpoints)]
        command += ["--dial-timeout", "20s", "watch", prefix.decode(), "--prefix", "-w", "fields"]
        command += ["--rev", str(start_revision)]
        self._process = subprocess.Popen(
            command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        )
        self._thread = threading.Thread(target=self._read, daemon=True)
        self._thread.start()

    def _read(self) -> None:
        key = b""
        for line in self._process.stdout or ():
            name, _, value = line.strip().partition(" : ")
            if name == '"ModRevision"':  # follows the key
                self.seen.append((int(value), key))
            elif name == '"Key"':
                key = json.loads(value).encode()
            elif not name.startswith('"'):
                self.other_lines.append(line)

    def stop(self) -> None:
        self._process.kill()
        self._process.wait()
        self._thread.join()


# Requests to a member without a majority, as (method, function from lease id to request)
QUESTIONS: dict[str, tuple[str, Callable[[int], Any]]] = {
    "put": ("KV/Put", lambda lease: rpc.PutRequest(key=b"a")),
    "read": ("KV/Range", lambda lease: rpc.RangeRequest(key=b"k")),
    "own read": ("KV/Range", lambda lease: rpc.RangeRequest(key=b"k", serializable=True)),
    "delete": ("KV/DeleteRange", lambda lease: rpc.DeleteRangeRequest(key=b"a")),
    "grant": ("Lease/LeaseGrant", lambda lease: rpc.LeaseGrantRequest(TTL=600)),
    "time to live": ("Lease/LeaseTimeToLive", lambda lease: rpc.LeaseTimeToLiveRequest(ID=lease)),
    "members": ("Cluster/MemberList", lambda lease: rpc.MemberListRequest()),
    "status": ("Maintenance/Status", lambda lease: rpc.StatusRequest()),
}


def answers_of(channel: EtcdChannel, lease: int) -> dict[str, Any]:
    """Sends all QUESTIONS at once, without a deadline. Returns the code and text of each
    refusal."""

    def ask(method: str, request: Any) -> Any:
        try:
            channel.call(method, request, None)
            return "an answer"
        except grpc.RpcError as error:
            return (error.code().name, error.details())

    with ThreadPoolExecutor(len(QUESTIONS)) as pool:
        asked = {
            name: pool.submit(ask, method, make(lease))
            for name, (method, make) in QUESTIONS.items()
        }
        return {name: answer.result() for name, answer in asked.items()}
