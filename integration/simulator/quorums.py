"""Compares what a node counts with what the data directories have really done.

A wrongly counted vote, acknowledgement or confirmation loses a write only if further faults follow.
These checks fail at the first wrong step. checkers.py calls them.

See docs/internals/membership.md#a-server-is-an-id-and-a-directory.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Any, NamedTuple

from integration.simulator.machine.node import SimulatedNode
from integration.simulator.simulation import Violation
from metastore.node.member_record import Membership
from metastore.node.raft.messages import Heartbeat, Message, StorageAppend
from metastore.node.raft.model import EntryType, RaftRole
from metastore.node.raft.node import RaftCore
from metastore.transport.peers.peer_header import RESTORED_DIRECTORY_ID_MAX


class Seat(NamedTuple):
    """A node ID with one data directory."""

    node_id: int
    directory_id: int

    @property
    def is_restored(self) -> bool:
        return self.directory_id <= RESTORED_DIRECTORY_ID_MAX

    def is_in(self, membership: Membership) -> bool:
        """The node's own rule is under test, so this does not use it."""
        record = membership.get(self.node_id)
        if record is None:
            return False
        return record.directory_id == self.directory_id if record.directory_id else self.is_restored


class Reign(NamedTuple):
    """A leader with one of its member lists."""

    term: int
    leader: Seat
    membership: Membership


class _View(NamedTuple):
    term: int
    leads: bool
    commit_index: int
    membership: Membership


def seat_of(node: SimulatedNode) -> Seat:
    return Seat(node.identity.node_id, node.directory_id)


def is_majority(seats: Collection[Seat], membership: Membership) -> bool:
    """Returns whether the seats are a majority in each half of the list's configuration."""
    ids = {seat.node_id for seat in seats if seat.is_in(membership)}
    configuration = membership.configuration
    halves = (configuration.voters, configuration.voters_outgoing or configuration.voters)
    return all(len(ids.intersection(half)) > len(half) // 2 for half in halves)


def may_campaign(core: RaftCore) -> bool:
    """Returns whether the node campaigns, or would do so if it lost its leader now."""
    if core.role is not RaftRole.FOLLOWER:
        return core.role is not RaftRole.LEADER
    return core.is_promotable and not _unapplied_changes_count(core, core.commit_index)


class Quorums:
    """Every method raises Violation if a rule is broken."""

    def __init__(self) -> None:
        self._voters: dict[tuple[int, int], set[Seat]] = defaultdict(set)  # by (term, candidate)
        self._holders: dict[tuple[int, int], set[Seat]] = defaultdict(set)  # by (index, term)
        # By term. A promise needs no record of its own if a later term is stored before it is sent.
        self._overtaken: dict[int, set[Seat]] = defaultdict(set)
        self._heartbeat_steps: dict[int, dict[Seat, int]] = defaultdict(dict)  # the last, by term
        self._reigns: dict[tuple[int, int], tuple[Reign, int]] = {}  # with their last steps
        self._before: dict[Seat, _View] = {}  # before the current turn
        # For each read index of the current turn, the step in which it was requested.
        self._confirmed: dict[Seat, list[int]] = {}

    # What has happened

    def on_start(self, node: SimulatedNode) -> None:
        core, seat = node.real.core, seat_of(node)
        # The last process may have ended between a write and its report.
        self._voters[core.term, core.raft.voted_for].add(seat)
        for index in range(core.first_index - 1, core.last_index + 1):
            self._holders[index, core.raft.log.term_or_zero(index)].add(seat)
        self._before[seat] = _view(node)
        self._follow_reads(node, seat)

    def _follow_reads(self, node: SimulatedNode, seat: Seat) -> None:
        core, simulation = node.real.core, node.simulation
        asked_steps: dict[bytes, int] = {}
        confirmed = self._confirmed[seat] = []

        def on_message(message: Message) -> None:
            self._note_reign(node)
            if type(message) is Heartbeat and message.term >= core.term:
                self._heartbeat_steps[message.term][seat] = simulation.steps

        def on_read_index(context: bytes, read_index: int) -> None:
            if context in asked_steps:
                confirmed.append(asked_steps.pop(context))

        _observe(core, "step", on_message)
        _observe(core, "read_index", lambda key: asked_steps.setdefault(key, simulation.steps))
        _observe(node.real, "on_read_index", on_read_index)

    def _note_reign(self, node: SimulatedNode) -> None:
        if (now := _view(node)).leads:
            reign = Reign(now.term, seat_of(node), now.membership)
            self._reigns[now.term, now.membership.index] = (reign, node.simulation.steps)

    def _reigns_since(self, step: int) -> Iterator[Reign]:
        return (reign for reign, last_step in reversed(self._reigns.values()) if last_step >= step)

    def on_durable(self, node: SimulatedNode, messages: Sequence[StorageAppend]) -> None:
        seat = seat_of(node)
        for message in messages:
            if (snapshot := message.snapshot) is not None:
                self._holders[snapshot.index, snapshot.term].add(seat)
            for entry in message.entries:
                self._holders[entry.index, entry.term].add(seat)
            if (state := message.hard_state) is not None:
                self._voters[state.term, state.voted_for].add(seat)
                for promise in message.responses:
                    if promise.term < state.term:
                        self._overtaken[promise.term].add(seat)

    # What the node has made of it

    def on_turn(self, node: SimulatedNode) -> None:
        core, seat = node.real.core, seat_of(node)
        before, now = self._before[seat], _view(node)
        self._before[seat] = now
        self._note_reign(node)
        if may_campaign(core):
            _check_candidate(node, now.membership)
        if now.leads:
            self._check_leader(node, before, now)
            self._check_acknowledgements(node, now.membership)
        while self._confirmed[seat]:
            self._check_read(node, self._confirmed[seat].pop(), range(before.term, now.term + 1))

    def _check_leader(self, node: SimulatedNode, before: _View, now: _View) -> None:
        def check(seats: set[Seat], deed: str) -> None:
            seats = seats | self._overtaken[now.term]
            if not is_majority(seats, before.membership) and not is_majority(seats, now.membership):
                raise Violation(f"node {node.node_id} {deed} without a majority of its list")

        if not before.leads or before.term != now.term:
            check(self._voters[now.term, node.real.core.id], f"leads in term {now.term}")
        if now.commit_index > before.commit_index:
            check(self._holders[now.commit_index, now.term], f"commits entry {now.commit_index}")

    def _check_acknowledgements(self, node: SimulatedNode, membership: Membership) -> None:
        core = node.real.core
        for node_id, progress in core.progress.items():
            index = progress.match_index
            if node_id == core.id or not (term := core.raft.log.term_or_zero(index)):
                continue
            seats = self._holders[index, term] | self._overtaken[core.term]
            if not any(seat.node_id == node_id and seat.is_in(membership) for seat in seats):
                raise Violation(
                    f"node {node.node_id} counts entry {index} for member {node_id}, "
                    "whose listed directory has not stored it"
                )

    def _check_read(self, node: SimulatedNode, asked_step: int, terms: Collection[int]) -> None:
        for term, leader, membership in self._reigns_since(asked_step):
            heard = [one for one, step in self._heartbeat_steps[term].items() if step >= asked_step]
            if term in terms and is_majority([leader, *heard], membership):
                return
        raise Violation(f"node {node.node_id} has a read index that no majority has confirmed")

    def check_confirmations(self, node: SimulatedNode, seats: list[Seat], asked_step: int) -> None:
        """Checks the followers that have confirmed this leader to a client."""
        for _, leader, membership in self._reigns_since(asked_step):
            if leader == seat_of(node) and is_majority([leader, *seats], membership):
                return
        raise Violation(f"node {node.node_id} lets a client accept a read without a majority")


def _check_candidate(node: SimulatedNode, membership: Membership) -> None:
    core = node.real.core
    if not seat_of(node).is_in(membership):
        raise Violation(f"node {node.node_id} may campaign, but its list names another directory")
    if _unapplied_changes_count(core, core.last_index) > 1:
        raise Violation(f"node {node.node_id} may campaign, but is two changes behind its log")


def _unapplied_changes_count(core: RaftCore, last_index: int) -> int:
    if core.last_applied >= last_index:
        return 0
    entries = core.raft.log.slice(core.last_applied + 1, last_index + 1)
    return sum(entry.type is not EntryType.NORMAL for entry in entries)


def _view(node: SimulatedNode) -> _View:
    core, membership = node.real.core, node.real.cluster.own_membership.applied
    return _View(core.term, core.role is RaftRole.LEADER, core.commit_index, membership)


def _observe(target: object, name: str, observer: Callable[..., object]) -> None:
    """Passes the arguments of each call of this method to the observer first."""
    method = getattr(target, name)

    def observed(*arguments: Any) -> None:
        observer(*arguments)
        method(*arguments)

    setattr(target, name, observed)
