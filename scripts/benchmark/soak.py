"""Runs all kinds of operations on a cluster at full speed for a long time, and measures the slowest
request of each kind.

One thread generates the load and keeps a fixed number of requests in flight. Meanwhile, nodes join
and leave the cluster. A temporarily refused request is repeated, and its measured time includes the
repetitions.
"""

import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from heapq import heappop, heappush
from threading import Event

import zmq
from benchmark import load, resets
from benchmark.promise import LargeDeletes, Times
from benchmark.workload import BEAT_KEY, KINDS, LARGE_DELETE, Kind, Workload

from metastore import MetastoreError
from metastore.testing import LocalCluster
from metastore.transport.protocol import envelope, schema
from metastore.transport.protocol.envelope import ErrorCode
from metastore.transport.protocol.operations import Operation
from metastore.transport.protocol.results import StoreOk

AGAIN_S = 0.02  # delay before a refused request is repeated
REPORT_S = 10.0
MEMBER_S = 30.0  # between two nodes that join
WATCH_CREDIT = 1_024
SETTINGS = {
    "quota_bytes": 0,
    "snapshot_entries": 20_000,
    "auto_compact_revisions": 20_000,
    "heartbeat_ms": 100,
    "election_timeout_ms": 1_000,
}
DELETE, EVENT = "large delete", "event of a watch"  # measured in addition to KINDS
_TEMPORARY = (ErrorCode.UNAVAILABLE, ErrorCode.NOT_LEADER, ErrorCode.OUTCOME_UNKNOWN)


class Caller:
    """One connection that sends requests of one kind."""

    def __init__(
        self,
        context: load.Context,
        kind: Kind,
        workload: Workload,
        times: Mapping[str, Times],
        deletes: LargeDeletes,
    ) -> None:
        self._context = context
        self._kind = kind
        self._workload = workload
        self._times = times
        self._deletes = deletes
        self._sent: dict[int, tuple[float, bytes, Sequence[Operation]]] = {}
        self._number = 0
        self.socket: zmq.Socket[bytes] | None = None

    def connect(self, endpoint: str) -> zmq.Socket[bytes]:
        """Connects to a leader, also after a change of leader. Repeats all unanswered requests."""
        self.close()
        self.socket = load.connect(self._context, endpoint)
        for number in self._sent:
            self.repeat(number)
        return self.socket

    def close(self) -> None:
        if self.socket is not None:
            self.socket.close(0)

    def send(self) -> None:
        self._number += 1
        operations = self._kind.make(self._workload)
        request = schema.encode_request(operations)
        frame = envelope.Request(self._number, envelope.ReadLevel.LINEARIZABLE, request).encode()
        now = time.monotonic()
        self._sent[self._number] = (now, frame, operations)
        if operations is LARGE_DELETE:
            self._deletes.begin(now)
        self.repeat(self._number)

    def repeat(self, number: int) -> None:
        if self.socket is not None and number in self._sent:
            self.socket.send(self._sent[number][1])

    def receive(self) -> tuple[int, list[int], bool]:
        """Reads one message. Returns the number of answered requests, the ids of temporarily
        refused ones, and whether the leader may have changed.
        """
        answered, refused, has_leader_changed = 0, [], False
        assert self.socket is not None
        for data in self.socket.recv_multipart():
            frame = envelope.decode_node_frame(data)
            if frame.request_id not in self._sent:
                continue
            if isinstance(frame, envelope.Error):
                if frame.code not in _TEMPORARY:
                    raise RuntimeError(f"{self._kind.name}: {frame.code}: {frame.message}")
                refused.append(frame.request_id)
                has_leader_changed |= frame.code != ErrorCode.UNAVAILABLE
                continue
            sent_at, _, operations = self._sent.pop(frame.request_id)
            now = time.monotonic()
            self._times_of(operations).add(sent_at, now)
            if operations is LARGE_DELETE:
                self._deletes.end(now)
            if isinstance(frame, envelope.Results):
                result = schema.decode_results(operations, frame.results)[-1]
                if isinstance(result, StoreOk):
                    self._workload.revision = max(self._workload.revision, result.revision)
            answered += 1
        return answered, refused, has_leader_changed

    def measure_unanswered(self, now: float) -> None:
        """Must be called at the end. Otherwise a request that hangs would never count as slow."""
        for sent_at, _, operations in self._sent.values():
            self._times_of(operations).add_unanswered(sent_at, now)

    def _times_of(self, operations: Sequence[Operation]) -> Times:
        return self._times[DELETE if operations is LARGE_DELETE else self._kind.name]


class Soak:
    """Sends requests and measures replies until the time is over."""

    def __init__(
        self,
        endpoints: Sequence[str],
        engine: str,
        large_keys: int,
        show_progress: Callable[[str], None],
    ) -> None:
        self._endpoints = endpoints
        self._show_progress = show_progress
        self._context: load.Context = zmq.Context()
        self._poller = zmq.Poller()
        self._workload = Workload(large_keys)
        self.deletes = deletes = LargeDeletes(engine, large_keys)
        self.times = {kind.name: Times(deletes if kind.may_wait else None) for kind in KINDS}
        self.times |= {DELETE: Times(deletes), EVENT: Times(deletes)}
        self._callers: dict[zmq.Socket[bytes], tuple[Caller, Kind]] = {}
        # A heap of (time, order, caller, request id). A request id of 0 means a new request.
        self._delayed: list[tuple[float, int, Caller, int]] = []
        self._waits = 0

    def run(self, seconds: float) -> None:
        callers = [
            (Caller(self._context, kind, self._workload, self.times, self.deletes), kind)
            for kind in KINDS
            for _ in range(kind.connections)
        ]
        watch = self._open_watch()
        self._connect(callers)
        for caller, kind in callers:
            for _ in range(kind.in_flight):
                caller.send()
        started_at = reported = time.monotonic()
        try:
            while (now := time.monotonic()) - started_at < seconds:
                self._send_due(now)
                for socket, _ in self._poller.poll(10):
                    if socket is watch:
                        self._take_events(watch)
                    elif socket in self._callers and self._take_replies(socket, now):
                        self._connect(list(self._callers.values()))
                        break
                if now - reported >= REPORT_S:
                    reported = now
                    self._show_progress(self._line(now - started_at))
            for caller, _ in callers:
                caller.measure_unanswered(now)
            if unseen := self._workload.unseen_beats:  # or a stalled watch would never be slow
                self.times[EVENT].add_unanswered(unseen[0], now)
        finally:
            for caller, _ in self._callers.values():
                caller.close()
            watch.close(0)
            self._context.term()

    def _connect(self, callers: Sequence[tuple[Caller, Kind]]) -> None:
        """Connects all callers to the current leader."""
        leader = load.wait_for_leader(self._endpoints, 60)
        for socket in self._callers:
            self._poller.unregister(socket)
        self._callers = {caller.connect(leader): (caller, kind) for caller, kind in callers}
        for socket in self._callers:
            self._poller.register(socket, zmq.POLLIN)

    def _take_replies(self, socket: zmq.Socket[bytes], now: float) -> bool:
        caller, kind = self._callers[socket]
        answered, refused, has_leader_changed = caller.receive()
        for number in refused:
            self._wait(now + AGAIN_S, caller, number)
        for _ in range(answered):
            if kind.pause_s:
                self._wait(now + kind.pause_s, caller, 0)
            else:
                caller.send()
        return has_leader_changed

    def _wait(self, until: float, caller: Caller, number: int) -> None:
        self._waits += 1
        heappush(self._delayed, (until, self._waits, caller, number))

    def _send_due(self, now: float) -> None:
        while self._delayed and self._delayed[0][0] <= now:
            _, _, caller, number = heappop(self._delayed)
            if number:
                caller.repeat(number)
            else:
                caller.send()

    def _open_watch(self) -> zmq.Socket[bytes]:
        socket = self._context.socket(zmq.DEALER)
        socket.linger = 0
        socket.connect(self._endpoints[0])
        socket.send(envelope.WatchRequest(1, BEAT_KEY, credit=WATCH_CREDIT).encode())
        self._poller.register(socket, zmq.POLLIN)
        return socket

    def _take_events(self, socket: zmq.Socket[bytes]) -> None:
        for data in socket.recv_multipart():
            frame = envelope.decode_node_frame(data)
            if isinstance(frame, envelope.Events):
                for event in envelope.decode_event_list(frame.events):
                    sent_at = float(event[0][1])
                    self.times[EVENT].add(sent_at, time.monotonic())
                    self._workload.on_beat_seen(sent_at)
                socket.send(envelope.Credit(1, 1).encode())

    def _line(self, seconds: float) -> str:
        slowest = max(self.times, key=lambda name: self.times[name].slowest_s)
        count = sum(times.count for times in self.times.values())
        worst_ms = self.times[slowest].slowest_s * 1000
        recent_ms = max(times.recent_s for times in self.times.values()) * 1000
        for times in self.times.values():
            times.recent_s = 0.0
        return (
            f"{seconds:6.0f} s  {count:>10,} requests  slowest since the last line "
            f"{recent_ms:>5,.0f} ms, in total {worst_ms:>5,.0f} ms ({slowest})"
        )


def run(
    engine: str,
    seconds: float,
    slowest_s: float,
    large_keys: int,
    reset_s: float | None,
    show_progress: Callable[[str], None],
) -> int:
    """Runs the soak test, with a reset of a connection every `reset_s` seconds. Returns the exit
    code, which is 1 if there was an election, a change of the members failed, or a request took
    longer than `slowest_s` and the allowed wait for deletes of `large_keys` keys.
    """
    with LocalCluster(3, engine=engine, settings=SETTINGS) as cluster, ThreadPoolExecutor() as pool:
        endpoints = [cluster.address(node_id, "client") for node_id in cluster.node_ids]
        soak = Soak(endpoints, engine, large_keys, show_progress)
        first_term = _term(cluster)
        is_over = Event()
        members = pool.submit(_change_members, cluster, is_over, show_progress)
        resetting = reset_s and pool.submit(resets.reset_in_turn, cluster, reset_s, is_over)
        try:
            soak.run(seconds)
        finally:
            is_over.set()
        failed_changes = members.result()
        reset_count = resetting.result() if resetting else 0
        elections = _term(cluster) - first_term
        turns = {
            n: status["counters"]["loop.lag_ms_max"] for n, status in cluster.statuses().items()
        }
    for name, times in soak.times.items():
        mean_ms, slowest_ms = times.total_s / max(1, times.count) * 1000, times.slowest_s * 1000
        rate = times.count / seconds
        show_progress(
            f"{name:26} {rate:>9,.1f}/s   mean {mean_ms:>7,.1f} ms   slowest {slowest_ms:>7,.0f} ms"
            f"   without the allowed wait {times.judged_s * 1000:>7,.0f} ms"
        )
    show_progress(
        f"large deletes: {soak.times[DELETE].count} of {large_keys:,} keys; "
        f"allowed wait for each: {soak.deletes.allowed_s * 1000:,.0f} ms"
    )
    show_progress(f"longest turn of each node's loop, ms: {turns}")
    show_progress(f"elections: {elections}; resets of connections: {reset_count}")
    if reset_s and not reset_count:
        show_progress(f"error: --resets has reset no connection; {resets.NEEDS}")
        return 2
    too_slow = [name for name, times in soak.times.items() if times.judged_s > slowest_s]
    if too_slow:
        show_progress(f"slower than {slowest_s:g} s: {', '.join(too_slow)}")
    if too_slow or elections or failed_changes:
        return 1
    if missing := [name for name, times in soak.times.items() if not times.count]:
        show_progress(f"error: not measured: {', '.join(missing)}; raise --seconds")
        return 2
    return 0


def _term(cluster: LocalCluster) -> int:
    """Returns the term of the leader. Every election increases it, also one without a winner."""
    return cluster.status(cluster.leader(), 30)["term"]


def _change_members(
    cluster: LocalCluster, is_over: Event, show_progress: Callable[[str], None]
) -> int:
    """Repeatedly adds a node under load and removes it again. Each new node receives a snapshot.
    Returns the number of failures."""
    failures = 0
    while not is_over.wait(MEMBER_S):
        try:
            started_at = time.monotonic()
            node_id = cluster.add_node()
            show_progress(f"node {node_id} joined in {time.monotonic() - started_at:.1f} s")
            is_over.wait(MEMBER_S / 3)
            cluster.remove_node(node_id)
        except (MetastoreError, TimeoutError) as error:
            show_progress(f"no change of the members: {error}")
            failures += 1
    return failures
