"""Helpers that plan changes of a cluster whose members all answer."""

from collections.abc import Collection
from typing import Any

from metastore.node.member_record import MemberRecord, Membership, decode_edits
from metastore.node.membership.planning import ChangeDenied, ChangePlan, plan
from metastore.node.raft.model import Change as RaftChange
from metastore.node.raft.model import ChangeType, Transition
from metastore.node.tests.membership.member_records import record, three, with_learner
from metastore.transport.protocol.member_ops import MemberChange, member_change
from metastore.transport.protocol.results import Code
from metastore.transport.protocol.schema import decode_client_request, encode_request

REMOVED_5 = three().changed(three().configuration, removed=[5], index=2)
LEARNER_4 = with_learner(three(), record(4, "learner"))


def planned(
    membership: Membership,
    *changes: MemberChange,
    caught_up: Collection[int] = range(7),
    alive: Collection[int] = range(7),
    **options: Any,
) -> ChangePlan | ChangeDenied | None:
    """Returns what leader 1 plans for these changes, or its refusal."""
    request = decode_client_request(encode_request([member_change(changes)]))[0]
    options |= {"own_id": 1, "alive": alive, "is_caught_up": caught_up.__contains__}
    try:
        return plan(membership, request.changes, draw_seal=lambda: 5, **options)
    except ChangeDenied as refusal:
        return refusal


def made(
    membership: Membership, *changes: MemberChange
) -> tuple[list[RaftChange], list[MemberRecord]]:
    """Returns the Raft changes and the new records of a plan without a joint change."""
    found = planned(membership, *changes)
    assert isinstance(found, ChangePlan), found
    assert found.change.transition is Transition.AUTO
    put, removed, _ = decode_edits(found.change.context)
    assert not removed
    return list(found.change.changes), list(put)


def refusal(
    membership: Membership, *changes: MemberChange, code: Code = Code.FAILED_PRECONDITION
) -> str:
    found = planned(membership, *changes, caught_up=())
    assert isinstance(found, ChangeDenied), found
    assert found.failure.code is code
    return found.message


def one(kind: ChangeType, node_id: int) -> list[RaftChange]:
    return [RaftChange(kind, node_id)]
