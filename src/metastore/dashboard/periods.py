"""Derives from the nodes' records when the cluster had a leader, an outage or an alarm.

At each moment, the records show that a condition holds, show that it does not, or show neither. A
period begins or ends at a known time only if records show both sides of that time. A node loses
its records when it restarts, and a missing record never counts as a sign of health.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Literal, NamedTuple

from metastore.health.statuses import blocks_a_quorum
from metastore.metrics.time_series import ClusterState
from metastore.transport.protocol.operations import Alarm

# A new leader, or a node that has lost its leader, needs this long to notice a silent node. A
# shorter gap in the evidence therefore does not interrupt a period.
NOTICE_S = 3.0
# Nodes date a failure back to the last message of each peer, so their records of one failure differ
# by a heartbeat. A shorter silence than this is such a difference, because nobody could notice it.
SILENCE_S_MIN = 1.0


class Condition(NamedTuple):
    """A fact that holds for a period, such as "node 2 is the leader in term 7"."""

    kind: Literal["leader", "leaderless", "stalled", "silent", "responding", "alarm"]
    subject: str = ""  # a node ID or the name of an alarm
    term: int = 0  # set only for "leader"


@dataclass(slots=True)
class Period:
    """The time for which the records show a condition. It may have begun earlier unless
    `is_begin_known`, and may have ended later unless `is_end_known`."""

    condition: Condition
    begin_age_s: float
    is_begin_known: bool
    end_age_s: float | None = None  # None while the condition holds
    is_end_known: bool = False
    # Set if, for a part of the time, only a minority without a leader has records. These nodes may
    # have been cut off while the others served clients.
    witnesses: tuple[str, ...] = ()
    # The node that led directly before this leader, if records show that no other led in between.
    predecessor: str = ""

    def includes(self, age_s: float) -> bool:
        return self.begin_age_s >= age_s >= (self.end_age_s or 0)


def periods_of(records: Mapping[int, Sequence[tuple[float, ClusterState]]]) -> list[Period]:
    """Returns the periods in the order of their beginning. `records` are the states of each node
    with their ages in seconds, the oldest first."""
    moments = list(_moments(records))
    periods: list[Period] = []
    unended: dict[Condition, Period] = {}
    for at, moment in enumerate(moments):
        for condition in sorted(moment.conditions - unended.keys()):
            is_begin_known = _was_refuted(condition, moments, at)
            unended[condition] = Period(condition, moment.begin_age_s, is_begin_known)
            if condition.kind == "leader":
                unended[condition].predecessor = _predecessor(condition, moments, at)
            periods.append(unended[condition])
        for condition, period in list(unended.items()):
            if condition in moment.conditions:
                period.end_age_s = None
                period.witnesses = period.witnesses or moment.witnesses_of(condition)
            elif moment.refutes(condition):
                period.end_age_s, period.is_end_known = moment.begin_age_s, True
                del unended[condition]
            else:
                period.end_age_s = period.end_age_s or moment.begin_age_s
                if period.end_age_s - moment.end_age_s > NOTICE_S:
                    del unended[condition]
    return [period for period in periods if not _is_dating_error(period)]


def failed_leader(periods: Sequence[Period]) -> str:
    """Returns the node that the present leader has replaced because it fell silent, or "". It is ""
    as well if that node has responded since."""
    ongoing = {period.condition: period for period in periods if period.end_age_s is None}
    for leadership in ongoing.values():
        silence = ongoing.get(Condition("silent", leadership.predecessor))
        # A node that shuts down hands over first.
        if silence and silence.begin_age_s >= leadership.begin_age_s - NOTICE_S:
            return leadership.predecessor
    return ""


def _predecessor(leadership: Condition, moments: Sequence[_Moment], at: int) -> str:
    """Returns the previous leader, or "" if a leader that left no record may have followed it."""
    is_watched = True
    for earlier in map(moments.__getitem__, reversed(range(at))):
        for former in (one for one in earlier.conditions if one.kind == "leader"):
            return former.subject if is_watched or former.term + 1 == leadership.term else ""
        is_watched = is_watched and not earlier.witnesses
    return ""


def _is_dating_error(period: Period) -> bool:
    if period.condition.kind != "silent" or period.end_age_s is None:
        return False
    is_whole = period.is_begin_known and period.is_end_known
    return is_whole and period.begin_age_s - period.end_age_s < SILENCE_S_MIN


def _was_refuted(condition: Condition, moments: Sequence[_Moment], at: int) -> bool:
    """Returns whether the records show that the condition did not hold just before a moment."""
    for earlier in map(moments.__getitem__, reversed(range(at))):
        if earlier.end_age_s - moments[at].begin_age_s > NOTICE_S:
            break
        if earlier.refutes(condition):
            return True
    return False


def _moments(records: Mapping[int, Sequence[tuple[float, ClusterState]]]) -> Iterator[_Moment]:
    changes: dict[float, dict[int, ClusterState]] = {}
    for node_id, aged_states in records.items():
        for age_s, state in aged_states:
            changes.setdefault(age_s, {})[node_id] = state
    ages = sorted(changes, reverse=True)
    states: dict[int, ClusterState] = {}
    moment = None
    for begin_age_s, end_age_s in zip(ages, [*ages[1:], 0.0], strict=False):
        states |= changes[begin_age_s]
        moment = _Moment(states, begin_age_s, end_age_s, moment)
        yield moment


class _Moment:
    """The state of the cluster during a time in which no record changes."""

    def __init__(
        self,
        states: Mapping[int, ClusterState],
        begin_age_s: float,
        end_age_s: float,
        previous: _Moment | None,
    ) -> None:
        self.begin_age_s, self.end_age_s = begin_age_s, end_age_s
        self._states = states = _with_working_leaders(states)
        newest = max(states.values(), key=lambda state: (state.term, state.leader_id))
        self._leader_id, self._voters = newest.leader_id, newest.voters
        self._leadership = Condition("leaderless")
        if self._leader_id:
            self._leadership = Condition("leader", str(self._leader_id), newest.term)
        self._leadership_age_s: float = begin_age_s
        if previous is not None and previous._leadership == self._leadership:
            self._leadership_age_s = previous._leadership_age_s
        agreeing = {n: state for n, state in states.items() if state.leader_id == self._leader_id}
        # If the leader has a record, only its view counts, because all other nodes are silent to a
        # node that is cut off.
        self._has_leader_view = self._leader_id in agreeing
        self._views = {
            node_id: state
            for node_id, state in agreeing.items()
            if node_id == self._leader_id or not (self._has_leader_view or state.is_frozen)
        }
        is_confirmed = self._leader_id or blocks_a_quorum(set(agreeing), self._voters)
        self.witnesses = () if is_confirmed else tuple(map(str, sorted(agreeing)))
        self.conditions = set(self._conditions())

    def witnesses_of(self, condition: Condition) -> tuple[str, ...]:
        """A node is no witness of its own silence."""
        return tuple(node for node in self.witnesses if node != condition.subject)

    def refutes(self, condition: Condition) -> bool:
        """Returns whether the records show that a condition does not hold."""
        if condition in self.conditions:
            return False
        match condition.kind:
            case "leader":
                return not self.witnesses or int(condition.subject) in self._states
            case "silent":
                return condition._replace(kind="responding") in self.conditions
            case "responding":
                return condition._replace(kind="silent") in self.conditions
            case "stalled":
                return bool(self._leader_id) and not all(v.is_stalled for v in self._views.values())
            case _:  # only a leader ends an outage or an alarm
                return bool(self._leader_id)

    def _conditions(self) -> Iterator[Condition]:
        views = self._views.values()
        if views or not self.witnesses:  # a frozen node has seen nothing
            yield self._leadership
        if self._has_leader_view and all(view.is_stalled for view in views):
            yield Condition("stalled")
        yield from (Condition("alarm", Alarm(one).name) for view in views for one in view.alarms)
        silent = {node_id for node_id, state in self._states.items() if state.is_frozen}
        # Followers do not watch each other.
        if self._has_leader_view or not self._leader_id:
            silent.update(*map(self._blamed_by, self._views))
        yield from (Condition("silent", str(node_id)) for node_id in silent)
        yield from (Condition("responding", str(node_id)) for node_id in self._heard() - silent)

    def _blamed_by(self, node_id: int) -> set[int]:
        """Returns the nodes that are silent to this one. If it misses a majority, and a node that
        does not misses it, then it is the one that is cut off, and blames no running node."""
        states = self._states
        silent = set(states[node_id].silent)
        is_cut_off = blocks_a_quorum(silent, self._voters) and any(
            node_id in other.silent and not blocks_a_quorum(set(other.silent), self._voters)
            for other in states.values()
            if not other.is_frozen
        )
        return silent - states.keys() if is_cut_off else silent

    def _heard(self) -> set[int]:
        """Returns the nodes that took part, unless a record calls them silent."""
        heard = {n for n, state in self._states.items() if state.leader_id == self._leader_id}
        if self._has_leader_view and self._leadership_age_s - self.end_age_s > NOTICE_S:
            heard.update(self._voters)
        # A learner may have just been added, so the leader needs time to notice its silence too.
        if self._has_leader_view and self.begin_age_s - self.end_age_s > NOTICE_S:
            heard.update(self._states[self._leader_id].learners)
        return (heard | {self._leader_id}) - {0}


def _with_working_leaders(states: Mapping[int, ClusterState]) -> dict[int, ClusterState]:
    """Returns the states without any leader that has lost its majority, or that says itself that it
    does not lead. Both the leader and its followers notice that late."""
    frozen = {node_id for node_id, state in states.items() if state.is_frozen}

    def corrected(state: ClusterState) -> ClusterState:
        own = states.get(state.leader_id)
        if own is None:
            is_working = not blocks_a_quorum(frozen, state.voters)
        else:
            absent = frozen.union(own.silent)
            is_working = own.leader_id == state.leader_id and not blocks_a_quorum(
                absent, own.voters
            )
        return state if is_working else state._replace(leader_id=0)

    return {node_id: corrected(state) for node_id, state in states.items()}
