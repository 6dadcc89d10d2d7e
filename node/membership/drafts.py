"""Drafts a change of the members: the new member list and the new Raft configuration.

planning.py fills in a draft, and validation.py checks it. This module has no side effects.
"""

from collections.abc import Callable, Collection

from metastore.base.quick_dataclass import quick_dataclass
from metastore.node.member_record import MemberRecord, Membership, encode_edits
from metastore.node.raft.model import Change, ChangeType, ConfigurationChange, Transition
from metastore.transport.protocol.member_ops import NO_SUCH_MEMBER
from metastore.transport.protocol.schema import Code


@quick_dataclass(frozen=True, slots=True)
class Plan:
    """A change to propose. `leaves` contains the members that the change removes from the
    configuration. If the leader is one of them, it must first transfer its leadership."""

    change: ConfigurationChange
    leaves: frozenset[int] = frozenset()


@quick_dataclass(frozen=True, slots=True)
class Refused:
    """The request changes nothing. `code` and `message` are its result.

    `may_pass` is True if the reason can disappear, for example when another member starts. In this
    case, a new leader asks the client to try again, because the leader has no reliable information
    about the other members yet."""

    code: Code
    message: str
    may_pass: bool = False


@quick_dataclass(frozen=True, slots=True)
class Nothing:
    """There is nothing to change, because the change is already in effect."""


class Refusal(Exception):
    """Stops the planning of a change. The message contains the next step for the operator."""

    def __init__(
        self, message: str, code: Code = Code.FAILED_PRECONDITION, *, may_pass: bool = False
    ) -> None:
        super().__init__(message)
        self.refused = Refused(code, message, may_pass)


class Draft:
    """A change in preparation. `voters`, `put` and `removed` describe the members after the
    change."""

    def __init__(
        self, membership: Membership, is_caught_up: Callable[[int], bool], gone: Collection[int]
    ) -> None:
        self.membership = membership
        self.is_caught_up = is_caught_up
        self.gone = gone
        self.voters = set(membership.configuration.voters)
        self.put: dict[int, MemberRecord] = {}
        self.removed: list[int] = []
        # Members whose addresses are accepted, even if the member list contains the same address
        # for another member.
        self.believed: set[int] = set()
        self.is_replacement = False  # the removed voter has no data any more, and comes back
        self._active = membership.active_ids
        self._raft_changes: list[Change] = []

    @property
    def is_joint(self) -> bool:
        """Returns whether the change needs a joint configuration, in which the old voters also
        vote."""
        return len(self._raft_changes) > 1

    def member(self, node_id: int) -> MemberRecord:
        """Returns the member. Raises Refusal if the member list does not contain it."""
        found = self.membership.get(node_id)
        if found is None:
            is_removed = node_id in self.membership.removed
            advice = "it was removed and cannot come back" if is_removed else "see `member list`"
            raise Refusal(f"{NO_SUCH_MEMBER}: {node_id}; {advice}", Code.NOT_FOUND)
        return found

    def is_active(self, node_id: int) -> bool:
        """Returns whether the member is in the configuration. Announced members are not."""
        return node_id in self._active

    def do(self, kind: ChangeType, node_id: int) -> None:
        """Adds one change of the Raft configuration."""
        self._raft_changes.append(Change(kind, node_id))
        if kind is ChangeType.ADD_VOTER:
            self.voters.add(node_id)
        elif kind is ChangeType.REMOVE:
            self.voters.discard(node_id)

    def members_after(self) -> dict[int, MemberRecord]:
        by_id = {member.node_id: member for member in self.membership.members} | self.put
        return {node_id: m for node_id, m in by_id.items() if node_id not in self.removed}

    def finish(self) -> Plan | Nothing:
        changed_ids = [*self.put, *self.removed]
        if not self._raft_changes and not changed_ids:
            return Nothing()
        # If only the member list changes, the Raft configuration gets a change without effect.
        changes = tuple(self._raft_changes) or (Change(ChangeType.UPDATE, changed_ids[0]),)
        transition = Transition.JOINT_IMPLICIT if self.is_joint else Transition.AUTO
        context = encode_edits(self.put.values(), self.removed)
        leaves = [change.node_id for change in changes if change.type is ChangeType.REMOVE]
        return Plan(ConfigurationChange(changes, transition, context), frozenset(leaves))
