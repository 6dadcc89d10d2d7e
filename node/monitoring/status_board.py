"""Builds the replies to status requests, in any thread.

The Raft fields of every reply come from `Store.get_raft_status()`. The detailed status adds the
details that the loop has last published here.
"""

import math
import os
import resource
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from metastore.base.certificates import end_of_certificate
from metastore.base.trusted_paths import read_bytes
from metastore.engines.store import Store
from metastore.health.releases import own_release
from metastore.metrics.queue_gauges import QueueGauges
from metastore.node.settings.schema import Settings
from metastore.node.storage.identity import Identity
from metastore.transport.protocol.member_ops import MemberInfo
from metastore.transport.protocol.operations import FIRST_VERSION
from metastore.transport.status_socket import UnknownMethod

FRESH_S = 0.15  # older details are replaced before they are sent
FRESH_WAIT_S = 0.25  # for new details; a hanging loop publishes none
METHOD_SHOWN_MAX = 64  # characters of an unknown method that are repeated in the error
_POSITIONS = ("first_index", "last_index", "snapshot_index", "bytes")
_SIZES = ("size_bytes", "used_bytes", "quota_bytes", "key_count", "leases", "watches")
_MEMORY = ("memory_limit_bytes", "supported_bytes", "footprint_bytes")
_LIMITS = ("ceiling_bytes", "disk_bytes", "disk_quota_bytes")
_LISTS = ("bootstrap", "alive", "silent", "progress", "secrets", "quarantined", "alarms")
# The details until the loop runs. runtime/status.py describes the fields.
STARTING: Mapping[str, Any] = {
    "waits_for": "startup to finish",
    "cluster_version": FIRST_VERSION,
    "configuration": {"voters": [], "voters_outgoing": [], "learners": []},
    "leaderless_s": 0.0,
    "log": dict.fromkeys(_POSITIONS, 0),
    "store": dict.fromkeys(("revision", "compacted_revision", *_SIZES, *_MEMORY, *_LIMITS), 0)
    | {"quota_source": ""},
    "engine_limits": [],
    "sync_latency_ms": {"count": 0, "p50": 0.0, "p99": 0.0, "max": 0.0},
    "symptoms": {},
    "activity": {},
    "counters": {},
    **{name: [] for name in _LISTS},
}


def process_facts(settings: Settings) -> dict[str, Any]:
    """Returns the time of this machine, the expiry times of the certificates by setting, and the
    open file descriptors of this process with their limit. Times are in seconds since 1970. The
    number of descriptors is -1 if the system does not report it."""
    certificates = {}
    for name in ("etcd_cert_file", "metrics_cert_file"):
        if (file := getattr(settings, name)) is not None:
            with suppress(OSError, ValueError):  # the file is just being replaced
                certificates[name] = end_of_certificate(read_bytes(file)).timestamp()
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
    """Serves the status socket and the metrics server.

    `was_read` shows whether somebody has read the details since they were published. The loop holds
    `lock` while it replaces both the Raft status and the details, so that no reply combines a new
    leader with the details of the old one. Nothing that can block runs under this lock."""

    def __init__(
        self,
        settings: Settings,
        identity: Identity,
        store: Store,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._clock = clock
        self._started_s = clock()
        self._settings = settings
        self._store = store
        self._details = STARTING
        self.lock = threading.Lock()
        self.was_read = False
        self.read_count = 0
        self.queue_gauges: QueueGauges | None = None  # not in the status, which any token can read
        self.scraped_s = -math.inf  # when the queue gauges were last requested
        self._detailed_s = self._started_s  # when the details were published
        self._has_new_details = threading.Event()
        self._members: list[dict[str, Any]] = []
        self.histograms: Callable[[], dict[str, Any]] = dict  # see runtime/status.py
        self.time_series: Callable[[], dict[str, Any]] = dict  # see runtime/status.py
        self.wake_loop: Callable[[], None] = lambda: None
        # Anyone can read the status, and the ids prove who is a member
        # (access/unauthenticated.py).
        self._hides_directories = settings.serves_only_gateway
        self._constant_fields: dict[str, Any] = {
            **own_release(),
            "cluster_id": settings.cluster_id,
            "cluster_name": settings.cluster_name,
            "directory_id": 0 if self._hides_directories else identity.directory_id,
            "incarnation": identity.incarnation,
            "engine": settings.engine,
            "durability": settings.sync,
            "election_timeout_ms": settings.election_timeout_ms,
            "request_bytes_max": settings.request_bytes_max,
            "txn_operations_max": settings.txn_operations_max,
            "encrypted": settings.secret_file is not None,
            "open_gateway": settings.has_open_gateway,
        }

    def publish(self, details: Mapping[str, Any]) -> None:
        """Replaces the published details. Only the loop may call this method."""
        self._details = details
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

    def scrape_queues(self) -> QueueGauges | None:
        """Returns the published gauges. The loop counts messages only while they are requested."""
        self.scraped_s = self._clock()
        return self.queue_gauges

    def fresh_reply(self, method: str) -> dict[str, Any]:
        """Does the same as `answer`, but first waits a moment for new details. For the thread of
        the status socket: an idle loop publishes details only once per second. The reply also
        contains facts about the process, which the simulator could not reproduce."""
        if method == "status" and self._clock() - self._detailed_s > FRESH_S:
            self._has_new_details.clear()
            self.was_read = True  # the loop then publishes new details at its next tick
            self.wake_loop()
            self._has_new_details.wait(FRESH_WAIT_S)
        answer = self.answer(method)
        return answer | {"process": process_facts(self._settings)} if method == "status" else answer

    def answer(self, method: str) -> dict[str, Any]:
        """Returns the reply to a status request. Raises UnknownMethod if there is no such method.
        The status socket sends this error to the client."""
        if method == "raft_status":
            return self._store.get_raft_status().as_dict()
        if method == "status":
            self.was_read = True
            self.read_count += 1
            return self._full_status()
        if method == "time_series":
            return self.time_series()
        method_start = method[:METHOD_SHOWN_MAX]
        raise UnknownMethod(
            f"{method_start!r}; the methods are raft_status, status and time_series"
        )

    def _full_status(self) -> dict[str, Any]:
        with self.lock:
            raft, details = self._store.get_raft_status(), self._details
        return {
            **raft.as_dict(),
            **self._constant_fields,
            "members": self._members,
            "uptime_s": round(self._clock() - self._started_s, 3),
            "age_s": round(self._clock() - self._detailed_s, 1),  # grows while the loop hangs
            **details,
            # The seal of a bootstrap is the id of a directory.
            "bootstrap": [] if self._hides_directories else details["bootstrap"],
            "histograms": self.histograms(),
        }
