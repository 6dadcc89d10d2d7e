"""Converts the status of a node to metrics, and metrics to the text that Prometheus reads.

descriptions.py contains the names and help texts. Optional values that the status lacks are left
out, because a gateway can belong to a node of a later release.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import accumulate
from typing import Any

from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.metrics_core import Metric
from prometheus_client.process_collector import ProcessCollector

from metastore.health.statuses import is_on
from metastore.health.verdict import Health, judge_node
from metastore.metrics.descriptions import BY_NAME
from metastore.metrics.queue_gauges import QueueGauges, label_of
from metastore.transport.protocol.detailed_status import DetailedStatus, StoreStatus
from metastore.transport.protocol.operations import Alarm

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"
# The counters in the status whose names contain one of these words count refusals.
_REFUSALS = frozenset({"refused", "dropped", "malformed", "clients_refused"})


class _Collector:
    def __init__(self, metrics: Iterable[Metric]) -> None:
        self._metrics = metrics

    def collect(self) -> Iterable[Metric]:
        return self._metrics


def to_text(metrics: Iterable[Metric]) -> bytes:
    """Returns these metrics and those of this process as text. Uses a new registry, because an
    application that embeds a node may have its own metrics."""
    registry = CollectorRegistry()
    registry.register(_Collector(list(metrics)))
    ProcessCollector(registry=registry)
    return generate_latest(registry)


def metric(name: str, *samples: tuple[Iterable[str], float]) -> Metric:
    """Returns a gauge or a counter. Each sample has the values of its labels and its own value."""
    found = _empty(name)
    for labels, value in samples:
        found.add_sample(name, dict(zip(BY_NAME[name].labels, labels, strict=True)), float(value))
    return found


def _empty(name: str) -> Metric:
    _, kind, text, _ = BY_NAME[name]
    return Metric(name.removesuffix("_total") if kind == "counter" else name, text, kind)


def of_status(status: DetailedStatus | None) -> Iterator[Metric]:
    """Yields the metrics of a node. `status` is None if the node did not reply."""
    if status is None:
        yield metric("etcd_server_has_leader", ((), 0))
        yield metric("metastore_available", ((), 0))
        yield metric("metastore_finding", (("no_reply", "error", ""), 1))
        return
    yield from _of_raft(status)
    yield from _of_store(status.store)
    yield from _of_problems(status)
    yield from _of_counters(status.counters)
    if (activity := status.activity).findings is not None:
        counts = (((rule,), count) for rule, count in activity.findings.items())
        yield metric("metastore_activity_findings", *counts)
        yield metric("metastore_activity_partial", ((), bool(activity.is_partial)))
    yield _sent_failures(status)
    for name, found in status.histograms.items():
        if name in BY_NAME:
            # A series has the value of the only label, or "" if there is none.
            series = (((label,), *rest) for label, *rest in found.series)
            yield histogram(name, found.bounds, series)


def of_queues(gauges: QueueGauges) -> Iterator[Metric]:
    """Yields the metrics that contain the names of queues."""
    queues = {(label_of(one.namespace), label_of(one.name)): one for one in gauges.shown}
    counts = (
        ((*labels, state), count)
        for labels, queue in queues.items()
        for state, count in queue.counts._asdict().items()
    )
    ages = ((labels, one.age_s) for labels, one in queues.items() if one.age_s is not None)
    blocked_ages = (
        (labels, one.blocked_age_s)
        for labels, one in queues.items()
        if one.blocked_age_s is not None
    )
    pauses = ((labels, queue.is_paused) for labels, queue in queues.items())
    yield metric("metastore_queue_messages", *counts)
    yield metric("metastore_queue_oldest_ready_age_seconds", *ages)
    yield metric("metastore_queue_oldest_blocked_age_seconds", *blocked_ages)
    yield metric("metastore_queue_paused", *pauses)
    yield metric("metastore_queues_omitted", ((), gauges.omitted_count))


def _of_raft(status: DetailedStatus) -> Iterator[Metric]:
    node_id, leader_id = status.node_id, status.leader_id
    is_learner = node_id in status.configuration.learners
    yield metric("etcd_server_has_leader", ((), bool(leader_id)))
    yield metric("etcd_server_is_leader", ((), status.state == "leader"))
    yield metric("etcd_server_is_learner", ((), is_learner))
    yield metric("etcd_server_id", ((f"{node_id:x}",), 1))
    yield metric("etcd_server_proposals_committed_total", ((), status.commit))
    yield metric("etcd_server_proposals_applied_total", ((), status.applied))
    yield metric("metastore_log_bytes", ((), status.log.bytes))
    lags = (((str(peer.node_id),), peer.lag_entries) for peer in status.progress)
    yield metric("metastore_peer_lag_entries", *lags)
    if status.version:
        yield metric("metastore_info", ((status.version, status.engine), 1))


def _of_store(store: StoreStatus) -> Iterator[Metric]:
    for name, value in (
        ("etcd_server_quota_backend_bytes", store.quota_bytes),
        ("etcd_mvcc_db_total_size_in_bytes", store.etcd_size_bytes),
        ("etcd_mvcc_db_total_size_in_use_in_bytes", store.etcd_size_bytes),
        ("metastore_quota_used_bytes", store.used_bytes),
        ("etcd_debugging_mvcc_keys_total", store.key_count),
        ("etcd_debugging_mvcc_current_revision", store.revision),
        ("etcd_debugging_mvcc_compact_revision", store.compacted_revision),
        ("etcd_debugging_mvcc_watcher_total", store.watches),
        ("metastore_leases", store.leases),
    ):
        yield metric(name, ((), value))


def _of_problems(status: DetailedStatus) -> Iterator[Metric]:
    yield metric("metastore_alarm", *(((one.name,), is_on(one, status)) for one in Alarm))
    verdict = judge_node(status)
    yield metric("metastore_available", ((), verdict.health is not Health.UNAVAILABLE))
    labels = {(f.rule, f.severity.value, ",".join(map(str, f.nodes))) for f in verdict.findings}
    yield metric("metastore_finding", *((one, 1) for one in sorted(labels)))
    ends = status.process.certificates.items()
    yield metric("metastore_certificate_expiry_timestamp_seconds", *(((n,), s) for n, s in ends))
    if status.silent is not None:
        yield metric("metastore_missing_members", ((), len(status.silent)))


def _of_counters(counters: Mapping[str, int]) -> Iterator[Metric]:
    for name, counter, factor in (
        ("etcd_server_leader_changes_seen_total", "elections.seen", 1),
        ("etcd_server_proposals_pending", "proposals.pending", 1),
        ("etcd_server_proposals_failed_total", "proposals.failed", 1),
        ("etcd_mvcc_put_total", "store.puts", 1),
        ("etcd_mvcc_delete_total", "store.deletes", 1),
        ("etcd_mvcc_range_total", "store.ranges", 1),
        ("etcd_mvcc_txn_total", "store.txns", 1),
        ("metastore_loop_lag_seconds_max", "loop.lag_ms_max", 0.001),
        ("metastore_disk_free_bytes", "disk.free_bytes", 1),
        ("metastore_backups_total", "backups.sent", 1),
        ("metastore_clients", "access.connections", 1),
    ):
        if counter in counters:
            yield metric(name, ((), counters[counter] * factor))
    yield metric(
        "metastore_refused_total",
        *(
            ((reason,), count)
            for reason, count in counters.items()
            if not _REFUSALS.isdisjoint(reason.split("."))
        ),
    )


def _sent_failures(status: DetailedStatus) -> Metric:
    """Returns one series for each other member. A removed member must not keep an alert active."""
    samples = []
    for member in status.members:
        if member.node_id != status.node_id:
            prefix = f"peers.dropped.{member.node_id}."
            counts = (count for name, count in status.counters.items() if name.startswith(prefix))
            samples.append(((f"{member.node_id:x}",), sum(counts)))
    return metric("etcd_network_peer_sent_failures_total", *samples)


def histogram(name: str, upper_bounds: Sequence[float], series: Iterable[Sequence[Any]]) -> Metric:
    """Returns a histogram. Each series has the values of its labels, the counts of the buckets, and
    the sum of all values."""
    result, bounds = _empty(name), [*map(str, upper_bounds), "+Inf"]
    for values, counts, total in series:
        labels = dict(zip(BY_NAME[name].labels, values, strict=False))
        for bound, count in zip(bounds, accumulate(counts), strict=True):
            result.add_sample(f"{name}_bucket", {**labels, "le": bound}, float(count))
        result.add_sample(f"{name}_count", labels, float(sum(counts)))
        result.add_sample(f"{name}_sum", labels, total)
    return result
