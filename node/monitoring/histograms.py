"""Collects the histograms of a node for its status."""

from collections.abc import Iterable
from typing import Any

from metastore.metrics.histogram import Histogram
from metastore.node.runtime.node import Node


def histograms_of(node: Node) -> dict[str, Any]:
    """Returns the histograms by the names of their metrics. Any thread may call this function.

    Each histogram is a map with the `bounds` of its buckets and its `series`. A series is a list:
    the value of its label or "", the counts of the buckets, and the sum of all values."""
    times, by_peer = node.replies.times, node.round_trips.by_peer
    return {
        "etcd_disk_wal_fsync_duration_seconds": _encode([("", node.disk.latencies.histogram)]),
        "etcd_disk_backend_commit_duration_seconds": _encode([("", node.effects.applying)]),
        "etcd_network_peer_round_trip_time_seconds": _encode(
            # A copy, because the loop can add a peer at the same time.
            (f"{node_id:x}", histogram)
            for node_id, histogram in sorted(by_peer.copy().items())
        ),
        "metastore_request_duration_seconds": _encode(times.by_kind.items()),
        "metastore_entry_writes": _encode([("", times.writes_per_entry)]),
    }


def _encode(histograms: Iterable[tuple[str, Histogram]]) -> dict[str, Any]:
    bounds: list[float] = []
    series: list[list[Any]] = []
    for label, histogram in histograms:
        bounds = list(histogram.bounds)
        series.append([label, histogram.counts.copy(), histogram.total])
    return {"bounds": bounds, "series": series}
