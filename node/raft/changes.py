"""Computes simple and joint configuration changes (paper §6; dissertation §4).

A simple change adds or removes at most one voter. New configurations are computed on copies, so a
refused change has no effect. They take effect only when the caller installs them (proposals.py).
"""

from collections.abc import Iterable
from enum import StrEnum

from metastore.node.raft.configuration import Configuration
from metastore.node.raft.model import (
    NO_NODE,
    Change,
    ChangeType,
    ConfigurationChange,
    ConfigurationState,
    Transition,
    invariant,
)
from metastore.node.raft.progress import Inflights, Progress

type ChangedConfiguration = tuple[Configuration, dict[int, Progress]]


class ChangeRefusal(StrEnum):
    """Why a configuration change is not possible."""

    SIMPLE_WHILE_JOINT = "a simple change must wait until the joint configuration has ended"
    SEVERAL_VOTERS = "changing several voters requires a joint configuration"
    ALREADY_JOINT = "the previous joint configuration has not ended yet"
    JOINT_WITHOUT_VOTERS = "the first voter must be added by a simple change"
    NOT_JOINT = "there is no joint configuration to leave"
    NO_VOTER_LEFT = "at least one voter must remain"
    CHANGE_PENDING = "an earlier change may not be applied yet"


class ChangeRefused(Exception):
    """Raised if the change is not possible from the current configuration."""

    def __init__(self, reason: ChangeRefusal) -> None:
        super().__init__(reason)
        self.reason = reason


class _Draft:
    """An editable copy of a configuration and of the progress of its nodes."""

    def __init__(self, configuration: Configuration, progress: dict[int, Progress]) -> None:
        self.voters = set(configuration.voters)
        self.outgoing = set(configuration.voters_outgoing)
        self.learners = set(configuration.learners)
        self.learners_next = set(configuration.learners_next)
        self.auto_leave = configuration.auto_leave
        self.progress = {node_id: peer.copy() for node_id, peer in progress.items()}

    def finish(self) -> ChangedConfiguration:
        configuration = Configuration(
            frozenset(self.voters),
            frozenset(self.outgoing),
            frozenset(self.learners),
            frozenset(self.learners_next),
            self.auto_leave,
        )
        check_configuration(configuration, self.progress)
        return configuration, dict(sorted(self.progress.items()))


def check_configuration(configuration: Configuration, progress: dict[int, Progress]) -> None:
    """Raises RaftFailed if the parts of the configuration contradict each other or `progress`."""
    voters = configuration.all_voters
    members = voters | configuration.learners | configuration.learners_next
    invariant(members <= progress.keys(), "a member is not tracked")
    for node_id in configuration.learners_next:
        invariant(
            node_id in configuration.voters_outgoing, "a future learner is not an outgoing voter"
        )
        invariant(
            not progress[node_id].is_learner, "a future learner is already tracked as a learner"
        )
    invariant(voters.isdisjoint(configuration.learners), "a voter is also a learner")
    for node_id in configuration.learners:
        invariant(progress[node_id].is_learner, f"learner {node_id:x} is not tracked as one")
    if not configuration.is_joint:
        invariant(not configuration.learners_next, "future learners outside a joint configuration")
        invariant(not configuration.auto_leave, "auto-leave outside a joint configuration")


class Changer:
    """Computes changes of one configuration. `last_index` is the index at which the leader first
    probes new peers. `count_max` (messages) and `bytes_max` (bytes, 0 for no limit) limit the
    in-flight windows of new peers."""

    def __init__(
        self,
        configuration: Configuration,
        progress: dict[int, Progress],
        last_index: int,
        count_max: int,
        bytes_max: int = 0,
    ) -> None:
        self._configuration = configuration
        self._progress = progress
        self._last_index = last_index
        self._count_max = count_max
        self._bytes_max = bytes_max

    def make(self, change: ConfigurationChange) -> ChangedConfiguration:
        """Returns the configuration and the progress map after `change`, which comes from a log
        entry. Raises ChangeRefused if the change is not possible."""
        if change.is_leave_joint:
            return self.leave_joint()
        if change.transition is not Transition.AUTO or len(change.changes) > 1:
            auto_leave = change.transition is not Transition.JOINT_EXPLICIT
            return self.enter_joint(auto_leave, change.changes)
        return self.simple(change.changes)

    def simple(self, changes: Iterable[Change]) -> ChangedConfiguration:
        """Applies changes that add or remove at most one voter, so that the old and new majorities
        overlap. Raises ChangeRefused if more than one voter changes, if no voter remains, or if the
        configuration is joint."""
        if self._configuration.is_joint:
            raise ChangeRefused(ChangeRefusal.SIMPLE_WHILE_JOINT)
        draft = self._draft()
        self._apply(draft, changes)
        if len(draft.voters ^ self._configuration.voters) > 1:
            raise ChangeRefused(ChangeRefusal.SEVERAL_VOTERS)
        return draft.finish()

    def enter_joint(self, auto_leave: bool, changes: Iterable[Change]) -> ChangedConfiguration:
        """Applies any number of changes and enters a joint configuration. The current voters remain
        as the outgoing half. Raises ChangeRefused if the configuration is already joint, or if
        there is no voter before or after the changes."""
        if self._configuration.is_joint:
            raise ChangeRefused(ChangeRefusal.ALREADY_JOINT)
        if not self._configuration.voters:
            raise ChangeRefused(ChangeRefusal.JOINT_WITHOUT_VOTERS)
        draft = self._draft()
        draft.outgoing = set(draft.voters)
        self._apply(draft, changes)
        draft.auto_leave = auto_leave
        return draft.finish()

    def leave_joint(self) -> ChangedConfiguration:
        """Removes the outgoing half of a joint configuration. Raises ChangeRefused if the
        configuration is not joint."""
        if not self._configuration.is_joint:
            raise ChangeRefused(ChangeRefusal.NOT_JOINT)
        draft = self._draft()
        for node_id in draft.learners_next:
            draft.learners.add(node_id)
            draft.progress[node_id].is_learner = True
        for node_id in draft.outgoing - draft.voters - draft.learners:
            del draft.progress[node_id]
        draft.learners_next = set()
        draft.outgoing = set()
        draft.auto_leave = False
        return draft.finish()

    def _draft(self) -> _Draft:
        check_configuration(self._configuration, self._progress)
        return _Draft(self._configuration, self._progress)

    def _apply(self, draft: _Draft, changes: Iterable[Change]) -> None:
        for change in changes:
            # Node id 0 marks a cancelled change in an entry that is already committed.
            if change.node_id == NO_NODE:
                continue
            if change.type is ChangeType.ADD_VOTER:
                self._make_voter(draft, change.node_id)
            elif change.type is ChangeType.ADD_LEARNER:
                self._make_learner(draft, change.node_id)
            elif change.type is ChangeType.REMOVE:
                self._remove(draft, change.node_id)
        if not draft.voters:
            raise ChangeRefused(ChangeRefusal.NO_VOTER_LEFT)

    def _make_voter(self, draft: _Draft, node_id: int) -> None:
        draft.voters.add(node_id)
        draft.learners.discard(node_id)
        draft.learners_next.discard(node_id)
        peer = draft.progress.setdefault(node_id, self.new_progress())
        peer.is_learner = False

    def _make_learner(self, draft: _Draft, node_id: int) -> None:
        peer = draft.progress.get(node_id) or self.new_progress()
        self._remove(draft, node_id)
        draft.progress[node_id] = peer
        # An outgoing voter must vote until the joint configuration is left.
        if node_id in draft.outgoing:
            draft.learners_next.add(node_id)
        else:
            draft.learners.add(node_id)
            peer.is_learner = True

    def _remove(self, draft: _Draft, node_id: int) -> None:
        draft.voters.discard(node_id)
        draft.learners.discard(node_id)
        draft.learners_next.discard(node_id)
        if node_id not in draft.outgoing:
            draft.progress.pop(node_id, None)

    def new_progress(self) -> Progress:
        # A new peer counts as active. Otherwise, CheckQuorum might depose the leader that has just
        # added the peer. The first probe is at the last index, not after it, because the peer
        # probably does not have the last entry.
        return Progress(
            Inflights(self._count_max, self._bytes_max),
            next_index=max(self._last_index, 1),
            recently_active=True,
        )


def restore(
    state: ConfigurationState, last_index: int, count_max: int, bytes_max: int = 0
) -> ChangedConfiguration:
    """Returns the configuration from a snapshot or from before a restart, with new progress
    objects. Raises RaftFailed if no sequence of changes leads to `state`."""
    configuration = Configuration(
        frozenset(state.voters),
        frozenset(state.voters_outgoing),
        frozenset(state.learners),
        frozenset(state.learners_next),
        state.auto_leave,
    )
    changer = Changer(configuration, {}, last_index, count_max, bytes_max)
    progress = {node_id: changer.new_progress() for node_id in configuration.all_ids()}
    for node_id in configuration.learners:
        progress[node_id].is_learner = True
    invariant(bool(state.voters) or not progress, "a configuration has members, but no voter")
    invariant(configuration.voters.isdisjoint(state.learners_next), "a future learner is a voter")
    check_configuration(configuration, progress)
    return configuration, progress
