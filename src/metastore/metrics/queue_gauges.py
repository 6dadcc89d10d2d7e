"""Selects the queues that the metrics show, and converts their names to label values.

Every token can read a node's status, including tokens that may not read these queues. The gauges
are therefore not part of the status, and only the node's own metrics port serves them.
"""

import hashlib
from collections.abc import Sequence
from datetime import datetime
from typing import NamedTuple

from metastore.activity.names import encode_name
from metastore.activity.queue_listing import QueueInfo, read_queues
from metastore.activity.queues import Counts
from metastore.activity.reader import Reader

QUEUES_MAX = 100  # limits the cardinality, because each queue adds eight time series
LABEL_BYTES_MAX = 200


class QueueGauge(NamedTuple):
    """`age_s` is the age of the oldest ready message: 0 without one, and None if it is unknown.
    `blocked_age_s` is the same for blocked messages."""

    namespace: bytes
    name: bytes
    counts: Counts
    age_s: float | None
    is_paused: bool
    blocked_age_s: float | None


class QueueGauges(NamedTuple):
    """`omitted_count` is the number of further queues that have messages."""

    shown: Sequence[QueueGauge] = ()
    omitted_count: int = 0


async def read_gauges(
    reader: Reader, found: Sequence[QueueInfo], previous: QueueGauges, now: datetime
) -> QueueGauges:
    """Returns the gauges of the queues with the largest backlog. `found` must have exact counts.

    A drained queue may have no keys, so a survey does not find it. The previously shown queues are
    therefore read by name, and drop to 0 instead of disappearing."""
    queues = {(encode_name(queue.namespace), encode_name(queue.name)): queue for queue in found}
    for namespace, name, *_ in previous.shown:
        if (namespace, name) not in queues:
            (queues[namespace, name],) = await read_queues(reader, namespace, [name], now)
    ranked = [_gauge(one, now) for one in sorted(queues.values(), key=_importance, reverse=True)]
    return QueueGauges(ranked[:QUEUES_MAX], sum(any(one.counts) for one in ranked[QUEUES_MAX:]))


def _importance(queue: QueueInfo) -> tuple[int, ...]:
    others = queue.delayed_count + queue.taken_count + queue.dead_letter_count
    return queue.ready_count + queue.blocked_count, queue.is_paused, others, len(queue.consumers)


def _gauge(queue: QueueInfo, now: datetime) -> QueueGauge:
    counts = Counts(
        queue.ready_count,
        queue.delayed_count,
        queue.taken_count,
        queue.dead_letter_count,
        queue.blocked_count,
    )
    return QueueGauge(
        encode_name(queue.namespace),
        encode_name(queue.name),
        counts,
        _age_s(counts.ready, queue.waiting_since, now),
        queue.is_paused,
        _age_s(counts.blocked, queue.blocked_since, now),
    )


def _age_s(count: int, since: datetime | None, now: datetime) -> float | None:
    if since is None:
        return None if count else 0.0
    return max(0.0, (now - since).total_seconds())


def label_of(name: bytes) -> str:
    """Returns a different text for each name, because Prometheus rejects duplicate series."""
    text = name[:LABEL_BYTES_MAX].replace(b"\\", b"\\\\").decode(errors="backslashreplace")
    is_cut = len(name) > LABEL_BYTES_MAX
    return f"{text}...{hashlib.sha256(name).hexdigest()[:16]}" if is_cut else text
