"""Keeps the last hour of a node in memory, for the method `history` of the status socket.

The dashboard joins the records of all nodes. The records are made from details that the loop has
collected anyway, so they never wake an idle node.
"""

from collections import deque
from collections.abc import Iterable
from typing import NamedTuple

from metastore.engines.contract import RaftStatus
from metastore.health.statuses import PATIENCE_S, Status
from metastore.metrics.histogram import Histogram
from metastore.metrics.history import SPAN_S, STEP_S, Sample, Situation
from metastore.node.runtime.node import Node

SITUATIONS_MAX = 500


class _Totals(NamedTuple):
    """The number and the total duration of requests or syncs since the start."""

    number: int
    seconds: float

    @classmethod
    def of(cls, histograms: Iterable[Histogram]) -> "_Totals":
        found = [(sum(histogram.counts), histogram.total) for histogram in histograms]
        return cls(sum(number for number, _ in found), sum(seconds for _, seconds in found))

    def mean_ms_since(self, earlier: "_Totals") -> float | None:
        number = self.number - earlier.number
        return round(1000 * (self.seconds - earlier.seconds) / number, 2) if number else None


class RecentPast:
    """The loop calls `add` with each set of details. Any thread can call `as_dict`."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._clock = node.environment.boottime_clock
        self._started_s = self._clock()
        self._samples: deque[Sample] = deque(maxlen=SPAN_S // STEP_S)
        self._situations: deque[Situation] = deque(maxlen=SITUATIONS_MAX)
        # The values at the previous sample.
        self._sampled_s = 0.0
        self._revision = 0
        self._requests = self._syncs = _Totals(0, 0.0)

    def add(self, raft: RaftStatus, details: Status) -> None:
        uptime_s = self._clock() - self._started_s
        silent = tuple(one["node_id"] for one in details["silent"])
        is_stalled = details["symptoms"].get("stalled_s", 0.0) >= PATIENCE_S
        facts = (raft.term, raft.leader_id, silent, tuple(self._node.store.alarms), is_stalled)
        if not self._situations or self._situations[-1][1:] != facts:
            self._situations.append(Situation(round(uptime_s, 2), *facts))
        if details["waits_for"]:  # changes that a starting node catches up with are not new
            self._revision = self._node.store.revision
        if uptime_s // STEP_S > self._sampled_s // STEP_S:
            self._sample(uptime_s, raft, details)

    def as_dict(self) -> dict[str, object]:
        # copy() is a single call into C, so the loop cannot append during it.
        return {
            "uptime_s": self._clock() - self._started_s,
            "samples": list(self._samples.copy()),
            "situations": list(self._situations.copy()),
        }

    def _sample(self, uptime_s: float, raft: RaftStatus, details: Status) -> None:
        latencies, passed_s = self._node.disk.latencies, uptime_s - self._sampled_s
        requests = _Totals.of(self._node.times.by_kind.values())
        syncs = _Totals.of([latencies.histogram])
        sync_ms = syncs.mean_ms_since(self._syncs)
        if (running_s := latencies.running_s()) >= latencies.slow_s:  # the sync may never end
            sync_ms = round(1000 * running_s, 2)
        store, silent = self._node.store, self._situations[-1].silent
        # The match index of a peer is 0 until it has replied to this leader.
        lags = [
            peer["lag_entries"]
            for peer in details["progress"]
            if peer["match_index"] and peer["node_id"] not in silent
        ]
        self._samples.append(
            Sample(
                uptime_s=round(uptime_s, 2),
                changes_per_s=round((store.revision - self._revision) / passed_s, 2),
                requests_per_s=round((requests.number - self._requests.number) / passed_s, 2),
                request_ms=requests.mean_ms_since(self._requests),
                sync_ms=sync_ms,
                lag_entries=max(lags, default=0) if raft.leader_id == raft.node_id else None,
                size_bytes=store.size_bytes,
            )
        )
        self._sampled_s, self._revision = uptime_s, store.revision
        self._requests, self._syncs = requests, syncs
