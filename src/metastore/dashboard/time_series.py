"""Merges the nodes' time series of the last hour (metrics/time_series.py).

The result contains ages in seconds instead of times, so the browser's clock does not have to be
accurate.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import asdict
from typing import Any, NamedTuple

from metastore.dashboard.periods import Period, failed_leader, periods_of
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


class _Records(NamedTuple):
    """What one node has recorded about one time."""

    sample: Sample | None
    state: ClusterState | None


class _Step(NamedTuple):
    samples: Sequence[Sample]
    is_partial: bool  # True if a member that may have been running has no sample


def join(replies: Mapping[int, Reply], now_s: float) -> dict[str, Any]:
    """Returns the last hour of the cluster, given the replies of its nodes by node id.

    `series` has one value per step, and the last one is `age_s` old. The steps are at multiples of
    STEP_S on the clock of `now_s`, so a plot keeps its shape between two calls. In the steps for
    which `is_partial` is true, a sum is None, and a latency is only a lower bound. periods.py
    describes `periods` and `failed_leader`."""
    known_s = min(SPAN_S, max((reply["uptime_s"] for reply in replies.values()), default=0))
    age_s = now_s % STEP_S
    ages = [age_s + STEP_S * step for step in reversed(range(int(known_s // STEP_S)))]
    periods = periods_of({node_id: _aged_states(reply) for node_id, reply in replies.items()})
    by_node = {node_id: list(_records_at(ages, reply)) for node_id, reply in replies.items()}
    steps = [
        _step(step_age_s, {n: records[at] for n, records in by_node.items()}, periods)
        for at, step_age_s in enumerate(ages)
    ]
    return {
        "known_s": known_s,
        "step_s": STEP_S,
        "age_s": age_s,
        "series": {name: [_joined(name, step) for step in steps] for name in _JOINS},
        "is_partial": [step.is_partial for step in steps],
        "failed_leader": failed_leader(periods),
        "uptimes_s": {str(node_id): reply["uptime_s"] for node_id, reply in replies.items()},
        "periods": [_period_as_json(one) for one in periods if (one.end_age_s or 0) < SPAN_S],
    }


def _decode[Record: (Sample, ClusterState)](kind: type[Record], fields: Sequence[Any]) -> Record:
    """Returns the record without any fields that a later release has appended."""
    return kind(*fields[: len(kind._fields)])


def _records_at(ages: Sequence[float], reply: Reply) -> Iterator[_Records]:
    """Yields the records of a node for each age. A sample describes the time before it. The newest
    one also stands for the present."""
    samples = [_decode(Sample, fields) for fields in reply["samples"]]
    states = [_decode(ClusterState, fields) for fields in reply["situations"]]
    times = [sample.uptime_s for sample in samples]
    for age_s in ages:
        uptime_s = reply["uptime_s"] - age_s
        earlier_count = bisect_right(states, uptime_s, key=lambda state: state.uptime_s)
        state = states[earlier_count - 1] if earlier_count else None
        at = min(bisect_left(times, uptime_s), len(times) - 1)
        is_covered = at >= 0 and uptime_s > 0 and abs(times[at] - uptime_s) < STEP_S + LATE_S
        is_frozen = state is not None and state.is_frozen
        yield _Records(samples[at] if is_covered and not is_frozen else None, state)


def _step(age_s: float, records: Mapping[int, _Records], periods: Sequence[Period]) -> _Step:
    """A member without a sample makes the step partial, unless a record shows that it was down."""
    samples = {node_id: one.sample for node_id, one in records.items() if one.sample}
    states = {node_id: one.state for node_id, one in records.items() if one.state}
    down = {node_id for node_id, state in states.items() if state.is_frozen}
    holding = [period for period in periods if period.includes(age_s)]
    # The nodes that are silent only to a minority may have served clients without it.
    if not any(one.condition.kind == "leaderless" and one.witnesses for one in holding):
        down.update(int(one.condition.subject) for one in holding if one.condition.kind == "silent")
    informed = (state for state in states.values() if state.voters)
    newest = max(informed, key=lambda state: (state.term, state.leader_id), default=None)
    is_whole = newest is not None and {*newest.voters, *newest.learners} <= {*samples, *down}
    return _Step(list(samples.values()), is_partial=not is_whole)


def _joined(name: str, step: _Step) -> float | None:
    samples = step.samples
    if name == "requests_per_s" and step.is_partial:
        return None
    # The leader's store counts, because a follower can be outdated, or apply old changes.
    if name in ("changes_per_s", "size_bytes"):
        current = [sample for sample in samples if sample.changes_per_s is not None]
        samples = [sample for sample in current if sample.lag_entries is not None] or current
    values = [value for sample in samples if (value := getattr(sample, name)) is not None]
    return round(_JOINS[name](values), 2) if values else None


def _aged_states(reply: Reply) -> list[tuple[float, ClusterState]]:
    states = (_decode(ClusterState, fields) for fields in reply["situations"])
    return [(reply["uptime_s"] - state.uptime_s, state) for state in states]


def _period_as_json(period: Period) -> dict[str, Any]:
    fields = asdict(period)
    del fields["condition"]
    return period.condition._asdict() | fields
