"""The published status of a node: one immutable record that the loop replaces.

Any thread can read the record, for example the thread of the status socket. No reader waits or
takes a lock. Reading and replacing one reference are atomic operations, so the whole record is from
the same moment.
"""

import os
import resource
import threading
import time
from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, field
from typing import Any

from metastore import __version__
from metastore.base.certificates import end_of_certificate
from metastore.base.quick_dataclass import quick_dataclass
from metastore.engines.contract import RaftStatus
from metastore.health.statuses import Symptoms
from metastore.metrics.histogram import DURATION_BOUNDS_S, Histogram
from metastore.node.settings.schema import Settings
from metastore.node.storage.identity import Identity
from metastore.transport.protocol import versions
from metastore.transport.protocol.member_ops import MemberInfo
from metastore.transport.status_socket import UnknownMethod

LATENCIES_KEPT = 1024
FRESH_S = 0.15  # older details are replaced before they are sent
FRESH_WAIT_S = 0.25  # for new details; a hanging loop publishes none
METHOD_SHOWN_MAX = 64  # characters of an unknown method that are repeated in the error


@quick_dataclass(frozen=True, slots=True)
class PeerStatus:
    """The replication progress of a peer, as stored by the leader."""

    node_id: int
    match_index: int
    next_index: int
    state: str  # "StateProbe" | "StateReplicate" | "StateSnapshot"
    recently_active: bool
    is_learner: bool = False
    lag_entries: int = 0  # of the leader's log, which the peer does not have yet

    def as_dict(self) -> dict[str, Any]:
        return asdict(self)


@quick_dataclass(frozen=True, slots=True)
class SyncLatency:
    """Statistics of the last syncs of the log, at most LATENCIES_KEPT. `p50`, `p99` and `max` are
    in milliseconds. The percentiles use the nearest-rank method."""

    count: int = 0
    p50: float = 0.0
    p99: float = 0.0
    max: float = 0.0

    @classmethod
    def of(cls, samples_ms: Sequence[float]) -> "SyncLatency":
        if not samples_ms:
            return cls()
        ordered = sorted(samples_ms)
        count = len(ordered)

        def rank(percent: int) -> float:
            return round(ordered[max(0, -(-count * percent // 100) - 1)], 3)

        return cls(count, rank(50), rank(99), rank(100))


class SyncLatencies:
    """The durations of the newest syncs. Only one thread measures syncs. Any thread can read the
    durations."""

    slow_s = 1.0  # operators should see syncs that take at least this long

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._samples_ms: deque[float] = deque(maxlen=LATENCIES_KEPT)
        self._slow: deque[float] = deque(maxlen=LATENCIES_KEPT)
        self._running_since: float | None = None
        self.histogram = Histogram()  # of all syncs since the start

    def measure(self, sync: Callable[[], None]) -> None:
        """Runs `sync` and records its duration. A sync that fails is not recorded."""
        started = self._running_since = self._clock()
        sync()
        self._running_since = None
        self.add(self._clock() - started)

    def add(self, seconds: float) -> None:
        self._samples_ms.append(seconds * 1000.0)
        self.histogram.counts[bisect_left(DURATION_BOUNDS_S, seconds)] += 1
        self.histogram.total += seconds
        if seconds >= self.slow_s:
            self._slow.append(seconds)

    def take_slow(self) -> list[float]:
        """Returns the duration in seconds of each slow sync since the last call."""
        return [self._slow.popleft() for _ in range(len(self._slow))]

    def running_s(self) -> float:
        """Returns for how many seconds the current sync has been running. Returns 0.0 if no sync is
        running."""
        since = self._running_since
        return 0.0 if since is None else self._clock() - since

    def summary(self) -> SyncLatency:
        # copy() is a single call into C, so no other thread can append during it. list() would
        # raise an error if another thread appended.
        return SyncLatency.of(self._samples_ms.copy())


@quick_dataclass(frozen=True, slots=True, kw_only=True)
class Details:
    """The facts that change more slowly than the Raft state (see status_publisher.py). Sizes are in
    bytes."""

    bootstrap: Sequence[int] = ()  # origin and seal; empty without a log
    cluster_version: int = versions.FIRST_VERSION
    voters: Sequence[int] = ()
    voters_outgoing: Sequence[int] = ()
    learners: Sequence[int] = ()
    alive: Sequence[int] = ()  # this node, and senders within an election timeout
    silent: Mapping[int, float] = field(default_factory=dict)  # seconds of silence by node id
    leaderless_s: float = 0.0  # 0.0 if a leader is known
    progress: Sequence[PeerStatus] = ()  # of every peer if this node leads, otherwise empty
    first_index: int = 0
    last_index: int = 0
    snapshot_index: int = 0
    log_bytes: int = 0
    key_count: int = 0
    revision: int = 0
    compacted_revision: int = 0
    size_bytes: int = 0
    used_bytes: int = 0  # the part that counts against the quota
    lease_count: int = 0
    watch_count: int = 0
    engine_limits: Sequence[str] = ()  # guarantees that the installed engine cannot give
    sync_latency: SyncLatency = SyncLatency()
    secrets: Sequence[str] = ()  # the fingerprints of those in the secret file
    fenced: Sequence[int] = ()  # nodes whose replicas differ from the majority
    alarms: Sequence[str] = ()  # the names of the active alarms of the store
    symptoms: Symptoms = field(default_factory=Symptoms)
    # Empty if this node has caught up (readiness.py). The default is shown until the loop runs.
    waits_for: str = "the end of its start"
    counters: Mapping[str, int] = field(default_factory=dict)  # must not change after publication


@quick_dataclass(frozen=True, slots=True)
class _Published:
    raft: RaftStatus
    details: Details


def process_facts(settings: Settings) -> dict[str, Any]:
    """Returns the time of this machine, the ends of the certificates by setting, and the open file
    descriptors of this process with their limit. Times are in seconds since 1970. The number of
    descriptors is -1 if the system does not report it."""
    certificates = {}
    for name in ("etcd_cert_file", "metrics_cert_file"):
        if (file := getattr(settings, name)) is not None:
            with suppress(OSError, ValueError):  # the file is just being replaced
                certificates[name] = end_of_certificate(file.read_bytes()).timestamp()
    try:
        open_count = len(os.listdir("/dev/fd")) - 1  # without the one that reads the folder
    except OSError:
        open_count = -1
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return {
        "time_s": round(time.time(), 3),
        "certificates": certificates,
        "descriptors": open_count,
        "descriptors_max": limit,
    }


class StatusBoard:
    """Publishes the status. Implements RaftNode of engines.contract for the store, and answers
    requests to the status socket. `was_read` shows whether somebody has read the details since they
    were published."""

    def __init__(
        self, settings: Settings, identity: Identity, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self._clock = clock
        self._started_s = clock()
        self._settings = settings
        first = RaftStatus(settings.node_id, 0, 0, "follower", 0, 0)
        self._published = _Published(first, Details())
        self.was_read = False
        self.read_count = 0
        self._detailed_s = self._started_s  # when the details were published
        self._has_new_details = threading.Event()
        self._members: list[dict[str, Any]] = []
        self.histograms: Callable[[], dict[str, Any]] = dict  # see histograms.py
        self.history: Callable[[], dict[str, Any]] = dict  # see recent_past.py
        self.wake_loop: Callable[[], None] = lambda: None
        # Strangers can read the status, and the ids prove who is a member (access/strangers.py).
        self._hides_directories = settings.serves_only_gateway
        self._constant_fields: dict[str, Any] = {
            "version": __version__,
            "cluster_version_max": versions.CLUSTER_VERSION_MAX,
            "cluster_id": settings.cluster_id,
            "cluster_name": settings.cluster_name,
            "directory_id": 0 if self._hides_directories else identity.directory_id,
            "incarnation": identity.incarnation,
            "engine": settings.engine,
            "durability": settings.sync,
            "election_timeout_ms": settings.election_timeout_ms,
            "encrypted": settings.secret_file is not None,
            "open_gateway": settings.has_open_gateway,
        }

    def publish(self, raft: RaftStatus, details: Details | None = None) -> None:
        """Replaces the published record. Without `details`, the previous details remain. Only the
        loop may call this method."""
        self._published = _Published(raft, details or self._published.details)
        if details is not None:
            self.was_read = False
            self._detailed_s = self._clock()
            self._has_new_details.set()

    def show_members(self, members: Sequence[MemberInfo]) -> None:
        """Replaces the published list of members. Only the loop may call this method."""
        hidden = {"directory_id": 0} if self._hides_directories else {}
        self._members = [member._asdict() | hidden for member in members]

    @property
    def members_count(self) -> int:
        return len(self._members)

    def fresh_answer(self, method: str) -> dict[str, Any]:
        """Does the same as `answer`, but first waits a moment for new details. For the thread of
        the status socket: an idle loop publishes details only once per second. The answer also
        contains facts about the process, which the simulator could not repeat."""
        if method == "status" and self._clock() - self._detailed_s > FRESH_S:
            self._has_new_details.clear()
            self.was_read = True  # the loop then publishes new details at its next tick
            self.wake_loop()
            self._has_new_details.wait(FRESH_WAIT_S)
        answer = self.answer(method)
        return answer | {"process": process_facts(self._settings)} if method == "status" else answer

    def answer(self, method: str) -> dict[str, Any]:
        """Returns the answer to a status request. Raises UnknownMethod if there is no such method.
        The status socket sends this error to the client."""
        published = self._published
        if method == "raft_status":
            return published.raft.as_dict()
        if method == "status":
            self.was_read = True
            self.read_count += 1
            return self._full_status(published)
        if method == "history":
            return self.history()
        method_start = method[:METHOD_SHOWN_MAX]
        raise UnknownMethod(f"{method_start!r}; there are raft_status, status and history")

    def status(self) -> RaftStatus:
        return self._published.raft

    def term(self) -> int:
        return self._published.raft.term

    def leader(self) -> int:
        return self._published.raft.leader_id

    def state(self) -> str:
        return self._published.raft.state

    def _full_status(self, published: _Published) -> dict[str, Any]:
        details = published.details
        return {
            **published.raft.as_dict(),
            **self._constant_fields,
            # The seal of a bootstrap is the id of a directory.
            "bootstrap": [] if self._hides_directories else list(details.bootstrap),
            "cluster_version": details.cluster_version,
            "members": self._members,
            "uptime_s": round(self._clock() - self._started_s, 3),
            "age_s": round(self._clock() - self._detailed_s, 1),  # grows while the loop hangs
            "waits_for": details.waits_for,
            "configuration": {
                "voters": list(details.voters),
                "voters_outgoing": list(details.voters_outgoing),
                "learners": list(details.learners),
            },
            "alive": list(details.alive),
            "silent": [
                {"node_id": node_id, "silent_s": round(silent_s, 1)}
                for node_id, silent_s in details.silent.items()
            ],
            "leaderless_s": round(details.leaderless_s, 1),
            "progress": [peer.as_dict() for peer in details.progress],
            "log": {
                "first_index": details.first_index,
                "last_index": details.last_index,
                "snapshot_index": details.snapshot_index,
                "bytes": details.log_bytes,
            },
            "store": {
                "key_count": details.key_count,
                "revision": details.revision,
                "compacted_revision": details.compacted_revision,
                "size_bytes": details.size_bytes,
                "used_bytes": details.used_bytes,
                "quota_bytes": self._settings.quota_bytes,
                "leases": details.lease_count,
                "watches": details.watch_count,
            },
            "engine_limits": list(details.engine_limits),
            "sync_latency_ms": asdict(details.sync_latency),
            "secrets": list(details.secrets),
            "fenced": list(details.fenced),
            "alarms": list(details.alarms),
            "symptoms": details.symptoms.as_dict(),
            "counters": dict(details.counters),
            "histograms": self.histograms(),
        }
