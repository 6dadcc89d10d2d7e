"""Merges the nodes' time series of the last hour (metrics/time_series.py).

The result contains ages in seconds instead of times, so the browser's clock does not have to be
accurate.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import asdict
from typing import Any

from metastore.dashboard.periods import Period, periods_of
from metastore.metrics.time_series import SPAN_S, STEP_S, ClusterState, Sample

LATE_S = 2.0  # how late an idle node can take a sample
# The values of the cluster, given those of its nodes.
_JOINS: dict[str, Callable[[list[float]], float]] = {
    "changes_per_s": max,
    "requests_per_s": sum,
    "request_ms": max,
    "sync_ms": max,
    "lag_entries": max,
    "size_bytes": max,
}

Reply = Mapping[str, Any]


def join(replies: Mapping[int, Reply], now_s: float) -> dict[str, Any]:
    """Returns the last hour of the cluster, given the replies of its nodes by node id.

    `series` has one value per step, and the last one is `age_s` old. The steps are at multiples of
    STEP_S on the clock of `now_s`, so a plot keeps its shape between two calls. periods.py
    describes `periods`."""
    known_s = min(SPAN_S, max((reply["uptime_s"] for reply in replies.values()), default=0))
    age_s = now_s % STEP_S
    ages = [age_s + STEP_S * step for step in reversed(range(int(known_s // STEP_S)))]
    by_node = [list(_samples_at(ages, reply)) for reply in replies.values()]
    steps = [list(filter(None, samples)) for samples in zip(*by_node, strict=True)]
    periods = periods_of({node_id: _aged_states(reply) for node_id, reply in replies.items()})
    return {
        "known_s": known_s,
        "step_s": STEP_S,
        "age_s": age_s,
        "series": {name: [_joined(name, samples) for samples in steps] for name in _JOINS},
        "uptimes_s": {str(node_id): reply["uptime_s"] for node_id, reply in replies.items()},
        "periods": [_period_as_json(one) for one in periods if (one.end_age_s or 0) < SPAN_S],
    }


def _decode[Record: (Sample, ClusterState)](kind: type[Record], fields: Sequence[Any]) -> Record:
    """Returns the record without any fields that a later release has appended."""
    return kind(*fields[: len(kind._fields)])


def _samples_at(ages: Sequence[float], reply: Reply) -> Iterator[Sample | None]:
    """Yields the sample that covers each age, or None if the node did not run then. A sample
    describes the time before it. The newest one also stands for the present."""
    samples = [_decode(Sample, fields) for fields in reply["samples"]]
    times = [sample.uptime_s for sample in samples]
    for age_s in ages:
        uptime_s = reply["uptime_s"] - age_s
        at = min(bisect_left(times, uptime_s), len(times) - 1)
        is_covered = at >= 0 and uptime_s > 0 and abs(times[at] - uptime_s) < STEP_S + LATE_S
        yield samples[at] if is_covered else None


def _joined(name: str, samples: Sequence[Sample]) -> float | None:
    # Prefer the leader's samples, because a follower that catches up applies old changes.
    if name == "changes_per_s":
        samples = [sample for sample in samples if sample.lag_entries is not None] or samples
    values = [value for sample in samples if (value := getattr(sample, name)) is not None]
    return round(_JOINS[name](values), 2) if values else None


def _aged_states(reply: Reply) -> list[tuple[float, ClusterState]]:
    states = (_decode(ClusterState, fields) for fields in reply["situations"])
    return [(reply["uptime_s"] - state.uptime_s, state) for state in states]


def _period_as_json(period: Period) -> dict[str, Any]:
    fields = asdict(period)
    del fields["condition"]
    return period.condition._asdict() | fields
