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

type Reply = Mapping[str, Any]


class _Records(NamedTuple):
    """One node's sample and cluster state at one time."""

    sample: Sample | None
    state: ClusterState | None


class _Step(NamedTuple):
    samples: Sequence[Sample]
    missing: set[int]  # the members that may have been running, but have no sample
    is_partial: bool  # True if any are missing, or if the members are unknown


def join(replies: Mapping[int, Reply], now_s: float) -> dict[str, Any]:
    """Returns the last hour of the cluster, given the replies of its nodes by node id.

    `series` has one value per step, and the last one is `age_s` old. The steps are at multiples of
    STEP_S on the clock of `now_s`, so a plot keeps its shape between two calls. In the steps for
    which `is_partial` is true, a sum or a latency is only a lower bound. `missing_ages_s` has the
    age of the last such step for each member that caused one. periods.py describes `periods` and
    `failed_leader`."""
    known_s = min(SPAN_S, max((reply["uptime_s"] for reply in replies.values()), default=0))
    age_s = now_s % STEP_S
    ages = [age_s + STEP_S * step for step in reversed(range(int(known_s // STEP_S)))]
    periods = periods_of({node_id: _aged_states(reply) for node_id, reply in replies.items()})
    by_node = {node_id: list(_records_at(ages, reply)) for node_id, reply in replies.items()}
    steps = [_step({n: records[at] for n, records in by_node.items()}) for at in range(len(ages))]
    return {
        "known_s": known_s,
        "step_s": STEP_S,
        "age_s": age_s,
        "series": {name: [_joined(name, step) for step in steps] for name in _JOINS},
        "is_partial": [step.is_partial for step in steps],
        "missing_ages_s": {str(n): ages[at] for at, one in enumerate(steps) for n in one.missing},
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


def _step(records: Mapping[int, _Records]) -> _Step:
    """Only its own record shows that a member served nothing. One that was silent to the others
    may have been cut off, and have served local reads."""
    samples = {node_id: one.sample for node_id, one in records.items() if one.sample}
    states = {node_id: one.state for node_id, one in records.items() if one.state}
    frozen = {node_id for node_id, state in states.items() if state.is_frozen}
    informed = (state for state in states.values() if state.voters)
    newest = max(informed, key=lambda state: (state.term, state.leader_id), default=None)
    missing = {*newest.voters, *newest.learners} - {*samples, *frozen} if newest else set()
    return _Step(list(samples.values()), missing, is_partial=bool(missing) or newest is None)


def _joined(name: str, step: _Step) -> float | None:
    samples = step.samples
    if name == "requests_per_s" and step.is_partial:
        # Clients prefer the leader, so a sum without it is too small to be of use even as a bound.
        has_leader = any(sample.lag_entries is not None for sample in samples)
        if not (has_leader and any(sample.requests_per_s for sample in samples)):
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
