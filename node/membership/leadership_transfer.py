"""Transfers the leadership to another member, and replies to the waiting clients.

succession_policy.py chooses the successor, and manager.py calls this module. Raft does not
guarantee the result: the successor may be too slow, or a third node may win the election.
"""

from collections.abc import Collection, Sequence

from metastore.node.member_record import Membership
from metastore.node.membership.planning import ChangeDenied, denied
from metastore.node.raft.model import NO_NODE, RaftRole
from metastore.node.raft.node import RaftCore
from metastore.node.replies import Replies, Waiter
from metastore.transport.protocol import schema
from metastore.transport.protocol.envelope import ErrorCode
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.member_ops import MoveOk

# How long to wait for a transfer, in election timeouts. Raft itself aborts a transfer after one
# election timeout.
TRANSFER_TIMEOUTS = 2


class LeadershipTransfer:
    """One transfer at a time. The caller calls `start`, and `on_tick` once per tick."""

    def __init__(self, core: RaftCore, replies: Replies, election_timeout_ticks: int) -> None:
        self._core = core
        self._replies = replies
        self._timeout_ticks = TRANSFER_TIMEOUTS * election_timeout_ticks
        self._target = NO_NODE
        self._requested_target = NO_NODE
        self._deadline = 0
        self._initiators: Sequence[Waiter] = ()
        self._requesters: Sequence[Waiter] = ()

    @property
    def is_running(self) -> bool:
        return self._target != NO_NODE

    def start(
        self,
        target: int,
        tick: int,
        *,
        wanted: int = NO_NODE,
        initiators: Sequence[Waiter] = (),
        requesters: Sequence[Waiter] = (),
    ) -> None:
        """Starts a transfer to `target`.

        `initiators` are clients that requested the transfer. `wanted` is the new leader that they
        requested, or NO_NODE for any other member. `requesters` are clients whose request only the
        next leader can carry out."""
        self._target = target
        self._requested_target = wanted
        self._initiators = initiators
        self._requesters = requesters
        self._deadline = tick + self._timeout_ticks
        self._core.transfer_leadership(target)

    def on_tick(self, tick: int) -> None:
        """Finishes the transfer and replies to the clients when the new leader is known or the
        transfer has failed."""
        if not self.is_running:
            return
        leader = self._core.leader_id
        if self._core.role is RaftRole.LEADER:
            if self._core.transfer_target != self._target:
                self._on_failed()
        elif leader != NO_NODE:
            self._on_new_leader(leader)
        elif tick >= self._deadline:
            self._on_no_leader()

    def give_up(self, reason: str) -> None:
        """Refuses the waiting clients because this node is stopping."""
        initiators, requesters = self._end()
        self._replies.refuse([*initiators, *requesters], ErrorCode.UNAVAILABLE, reason)

    def _end(self) -> tuple[Sequence[Waiter], Sequence[Waiter]]:
        waiters = self._initiators, self._requesters
        self._target = NO_NODE
        self._initiators = ()
        self._requesters = ()
        return waiters

    def _on_failed(self) -> None:
        sentence = (
            f"node {self._target} did not take over the leadership within an election timeout"
        )
        initiators, requesters = self._end()
        message = f"metastore: {sentence}; check that it is running and reachable, then try again"
        self._replies.answer(initiators, [ChangeDenied(message).encode()] * len(initiators))
        self._replies.refuse(requesters, ErrorCode.UNAVAILABLE, sentence)

    def _on_new_leader(self, leader: int) -> None:
        initiators, requesters = self._end()
        self._replies.answer(initiators, [moved_reply(leader)] * len(initiators))
        self._replies.refuse(requesters, ErrorCode.NOT_LEADER, f"node {leader} is now the leader")

    def _on_no_leader(self) -> None:
        accepts_any = self._requested_target == NO_NODE
        initiators, requesters = self._end()
        if accepts_any:  # report success, because a retry would transfer the leadership again
            self._replies.answer(initiators, [moved_reply(NO_NODE)] * len(initiators))
            initiators = ()
        self._replies.refuse(
            [*initiators, *requesters], ErrorCode.NOT_LEADER, "no leader is known yet"
        )


def moved_reply(leader_id: int) -> bytes:
    return schema.encode_results([MoveOk(leader_id)])


def check_successor(node_id: int, membership: Membership, alive: Collection[int]) -> None:
    """Raises ChangeDenied if the node cannot take the leadership."""
    member = membership.get(node_id)
    node = f"metastore: node {node_id}"
    if member is None:
        raise denied(Reason.NO_SUCH_MEMBER, f"{node_id}; see `member list`")
    if node_id not in membership.configuration.voters:
        raise ChangeDenied(f"{node} is a learner and cannot become the leader; promote it first")
    if node_id not in alive:
        raise ChangeDenied(
            f"{node} is not responding to the leader; check that it is running and reachable",
            is_temporary=True,
        )
