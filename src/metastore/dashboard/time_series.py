"""Merges the nodes' time series of the last hour (metrics/time_series.py).

The result contains ages in seconds instead of times, so the browser's clock does not have to be
accurate. A node loses its records when it restarts, but the other nodes' records still show what
happened to it.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Literal, NamedTuple, TypeVar

from metastore.metrics.time_series import SPAN_S, STEP_S, ClusterState, Sample
from metastore.transport.protocol.operations import Alarm

# A new leader needs a moment to notice that a node is still silent.
SILENCE_GAP_S = 3.0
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
_Record = TypeVar("_Record", Sample, ClusterState)


class Condition(NamedTuple):
    """A fact that holds for a period, such as "node 2 is the leader in term 7"."""

    kind: Literal["leader", "leaderless", "alone", "stalled", "silent", "alarm"]
    subject: str = ""  # a node ID or the name of an alarm
    term: int = 0  # set only for "leader"


@dataclass(slots=True)
class _Period:
    condition: Condition
    begin_age_s: float
    end_age_s: float | None = None  # None while the condition holds
    is_end_known: bool = True  # False if only the records of a silence end at `end_age_s`

    def resumes_at(self, age_s: float) -> bool:
        """Returns whether the period continues if its condition holds again at this age."""
        gap_s = (self.end_age_s or 0) - age_s
        return self.condition.kind == "silent" and gap_s < SILENCE_GAP_S


def join(replies: Mapping[int, Reply], now_s: float) -> dict[str, Any]:
    """Returns the last hour of the cluster, given the replies of its nodes by node id.

    `series` has one value per step, and the last one is `age_s` old. The steps are at multiples of
    STEP_S on the clock of `now_s`, so a plot keeps its shape between two calls. `periods` contains
    the times with a leader, without one, with stalled writes, a silent node, or an alarm. A
    period "alone" means that a node had no leader, while a majority has no record of the time."""
    known_s = min(SPAN_S, max((reply["uptime_s"] for reply in replies.values()), default=0))
    age_s = now_s % STEP_S
    ages = [age_s + STEP_S * step for step in reversed(range(int(known_s // STEP_S)))]
    by_node = [list(_samples_at(ages, reply)) for reply in replies.values()]
    steps = [list(filter(None, samples)) for samples in zip(*by_node, strict=True)]
    return {
        "known_s": known_s,
        "step_s": STEP_S,
        "age_s": age_s,
        "series": {name: [_joined(name, samples) for samples in steps] for name in _JOINS},
        "uptimes_s": {str(node_id): reply["uptime_s"] for node_id, reply in replies.items()},
        "periods": [
            period.condition._asdict()
            | {"begin_age_s": period.begin_age_s, "end_age_s": period.end_age_s}
            | {"is_end_known": period.is_end_known}
            for period in _periods(replies)
            if (period.end_age_s or 0) < SPAN_S
        ],
    }


def _decode(kind: type[_Record], fields: Sequence[Any]) -> _Record:
    """Returns the record without any fields that a later release has appended."""
    return kind(*fields[: len(kind._fields)])


def _samples_at(ages: Sequence[float], reply: Reply) -> Iterator[Sample | None]:
    """Yields the newest sample at each age, or None if the node did not run then."""
    samples = [_decode(Sample, fields) for fields in reply["samples"]]
    times = [sample.uptime_s for sample in samples]
    for age_s in ages:
        uptime_s = reply["uptime_s"] - age_s
        count = bisect_right(times, uptime_s)
        yield samples[count - 1] if count and uptime_s - times[count - 1] < 2 * STEP_S else None


def _joined(name: str, samples: Sequence[Sample]) -> float | None:
    # Prefer the leader's samples, because a follower that catches up applies old changes.
    if name == "changes_per_s":
        samples = [sample for sample in samples if sample.lag_entries is not None] or samples
    values = [value for sample in samples if (value := getattr(sample, name)) is not None]
    return round(_JOINS[name](values), 2) if values else None


def _changes(replies: Mapping[int, Reply]) -> list[tuple[float, int, ClusterState]]:
    """Returns the states that the nodes recorded as (age, node ID, state), the oldest first."""
    changes = []
    for node_id, reply in replies.items():
        for fields in reply["situations"]:
            state = _decode(ClusterState, fields)
            changes.append((reply["uptime_s"] - state.uptime_s, node_id, state))
    return sorted(changes, key=lambda change: -change[0])


def _periods(replies: Mapping[int, Reply]) -> list[_Period]:
    """Replays the changes, and returns when each condition began and ended."""
    states: dict[int, ClusterState] = {}
    periods: list[_Period] = []
    latest: dict[Condition, _Period] = {}
    holding: set[Condition] = set()
    for age_s, node_id, state in _changes(replies):
        states[node_id] = state
        current = _without_former_leaders(states)
        before, holding = holding, set(_conditions(current, holding))
        for condition in before - holding:
            latest[condition].end_age_s = age_s
            if condition.kind == "silent":
                latest[condition].is_end_known = _shows_return(current, int(condition.subject))
        for condition in sorted(holding - before):
            period = latest.get(condition)
            if period and period.resumes_at(age_s):
                period.end_age_s = None
            else:
                latest[condition] = _Period(condition, age_s)
                periods.append(latest[condition])
    return periods


def _without_former_leaders(states: Mapping[int, ClusterState]) -> dict[int, ClusterState]:
    """Returns the states, in which no node follows a leader that says itself that it does not lead.
    A follower notices that late, and a frozen one not at all."""

    def corrected(state: ClusterState) -> ClusterState:
        is_former = states.get(state.leader_id, state).leader_id != state.leader_id
        return state._replace(leader_id=0) if is_former else state

    return {node_id: corrected(state) for node_id, state in states.items()}


def _newest(states: Mapping[int, ClusterState]) -> ClusterState:
    """Returns the state that knows most about the leader, which can be that there is none."""
    return max(states.values(), key=lambda one: (one.term, one.leader_id))


def _shows_return(states: Mapping[int, ClusterState], node_id: int) -> bool:
    """Returns whether the states would show it if this node were still silent. Followers do not
    watch each other, so that needs the record of the leader or of the node itself."""
    leader_id = _newest(states).leader_id
    return leader_id in (node_id, *states) or node_id in _trusted_views(states, leader_id)


def _conditions(states: Mapping[int, ClusterState], before: set[Condition]) -> Iterator[Condition]:
    """Yields the conditions that hold, given each node's latest state and the conditions that held
    before."""
    newest = _newest(states)
    leader_id = newest.leader_id
    views = _trusted_views(states, leader_id)
    is_conclusive = leader_id in views or _blocks_a_quorum(set(views), set(newest.voters))
    if leader_id:
        yield Condition("leader", str(leader_id), newest.term)
    elif is_conclusive:
        yield Condition("leaderless")
    else:
        yield from (Condition("alone", str(node_id)) for node_id in views)
    if is_conclusive:
        if all(view.is_stalled for view in views.values()):
            yield Condition("stalled")
        for view in views.values():
            yield from (Condition("silent", str(node_id)) for node_id in view.silent)
    elif not leader_id:
        # The records of a minority without a leader do not prove that a silent node is back.
        yield from (condition for condition in before if condition.kind == "silent")
    for view in views.values():
        yield from (Condition("alarm", Alarm(alarm).name) for alarm in view.alarms)


def _trusted_views(states: Mapping[int, ClusterState], leader_id: int) -> dict[int, ClusterState]:
    """Returns the states of the nodes that agree on `leader_id`, which can be 0. If the leader has
    a record, only its view counts, because all other nodes are silent to a node that is cut off."""
    if leader_id in states:
        return {leader_id: states[leader_id]}
    return {node_id: state for node_id, state in states.items() if state.leader_id == leader_id}


def _blocks_a_quorum(node_ids: set[int], voters: set[int]) -> bool:
    """Returns whether the voters have no majority without these nodes. Only then do their records
    prove an outage. Otherwise, the other voters may have served clients, and lost their records in
    a later restart."""
    return bool(voters) and 2 * len(voters - node_ids) <= len(voters)
