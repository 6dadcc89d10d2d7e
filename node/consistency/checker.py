"""Starts comparisons of the replicas, and handles the results.

This module runs on the loop. The leader proposes a ComputeDigest through the log, so each replica
computes the digest of its state as of the same entry. Each node then sends its digest to the
leader. This message may be lost, so a replica that does not report is not judged. The leader also
proposes the results through the log, repeatedly until the state contains them. The leader treats
itself like any other replica.

A replica skips a ComputeDigest while it starts or computes an earlier digest, and sends CaughtUp
afterwards. For a waiting client, the leader repeats the comparison once every running replica has
sent either its digest or CaughtUp, because a busy replica would skip the repetition.
"""

import math
from collections.abc import Callable, Collection

from metastore.engines.snapshots.digests import DIGEST_FORMAT, UNREADABLE, Digest
from metastore.engines.store import Store
from metastore.node.codec import CaughtUp, DigestReport, encode_notice
from metastore.node.consistency.comparison import (
    ReplicaComparison,
    ReplicaDigest,
    replicas_of,
    with_members,
)
from metastore.node.logs import Logger
from metastore.node.membership.manager import MembershipManager
from metastore.node.raft.model import RaftRole
from metastore.node.raft.node import RaftCore
from metastore.node.replies import STOPPING, Replies, Waiter
from metastore.node.services.leader_tasks import LeaderProposals
from metastore.node.settings.schema import Settings
from metastore.transport.protocol import schema
from metastore.transport.protocol.envelope import ErrorCode
from metastore.transport.protocol.member_ops import ReplicasOk
from metastore.transport.protocol.operations import (
    Alarm,
    ComputeDigest,
    LeaderAlarm,
    Operation,
    QuarantineChange,
)

TIMEOUT_MS = 60_000  # the base timeout for receiving the replicas' digests
# The timeout is TIMEOUT_MS plus this multiple of the time this node needed for its own digest.
OWN_DURATIONS = 3
# Minimum interval before a check that only starting nodes have requested.
REQUESTED_INTERVAL_MS = 10_000
WAITING_MAX = 100  # maximum number of clients that wait for a check


class ConsistencyChecker:
    """Compares the replicas on the leader, and sends digests to the leader on every node.

    The caller calls `on_tick` once per tick, and `on_digest` for each digest of this node's store.
    The caller passes notices of other nodes to `on_notice`, and requests of clients to
    `request`."""

    def __init__(
        self,
        settings: Settings,
        core: RaftCore,
        store: Store,
        members: MembershipManager,
        replies: Replies,
        *,
        send: Callable[[int, bytes], object],
        report: Callable[[Digest], None],
        logger: Logger,
    ) -> None:
        """`send` sends a payload to a peer. `report` adds a digest to the loop's inbox, from any
        thread."""
        self._core = core
        self._store = store
        self._members = members
        self._replies = replies
        self._send = send
        self._report = report
        self._log = logger
        tick_ms = settings.tick_ms
        self._interval_ticks = math.ceil(settings.corruption_check_ms / tick_ms)
        self._timeout_ticks = max(1, TIMEOUT_MS // tick_ms)
        self._requested_interval_ticks = REQUESTED_INTERVAL_MS // tick_ms
        self._requests_at_start = settings.corruption_check_at_start
        self._computes_digests = False
        self._tick = 0
        self._last_digest_tick = 0
        self._proposed_tick = 0  # tick of the last ComputeDigest that this node proposed
        self._comparison: ReplicaComparison | None = None  # the latest comparison; leader only
        self._is_settled = True  # False while `_comparison` is in progress
        # Replicas that may not have computed a digest for `_comparison`.
        self._skipped_by: set[int] = set()
        self._own_digest_ticks: int | None = None  # how long this node's own digest took
        self._is_requested = False
        self._waiters: list[Waiter] = []  # clients that wait for the current comparison
        self._next_waiters: list[Waiter] = []  # clients that wait for the next comparison
        self._to_quarantine: dict[int, int] = {}  # node ID -> directory ID
        # Nodes that this comparison has quarantined. The comparison does not quarantine a node
        # again after an operator has lifted the quarantine.
        self._quarantined_once: set[int] = set()
        self._must_raise_alarm = False
        self._proposals = LeaderProposals(core, store)
        self._counts = {
            "digests": 0,
            "compared": 0,
            "divergent": 0,
            "split": 0,
            "reports_refused": 0,
        }

    def counters(self) -> dict[str, int]:
        return dict(self._counts)

    def request(self, waiter: Waiter) -> None:
        """Requests a comparison on behalf of a client, which receives its reply once all running
        replicas have reported."""
        if self._core.role is not RaftRole.LEADER:
            self._replies.refuse_not_leader([waiter])
        elif len(self._waiters) + len(self._next_waiters) >= WAITING_MAX:
            text = f"{WAITING_MAX} clients are already waiting for a check; try again later"
            self._replies.refuse([waiter], ErrorCode.UNAVAILABLE, text)
        else:
            self._next_waiters.append(waiter)

    def give_up(self) -> None:
        """Aborts the comparison because this node is no longer the leader or is stopping. Waiting
        clients are refused and can send their request to the next leader."""
        self._comparison, self._is_settled = None, True
        self._to_quarantine.clear()
        self._must_raise_alarm = self._is_requested = False
        waiters = [*self._waiters, *self._next_waiters]
        self._waiters, self._next_waiters = [], []
        if self._core.role is RaftRole.LEADER:
            self._replies.refuse(waiters, ErrorCode.UNAVAILABLE, STOPPING)
        else:
            self._replies.refuse_not_leader(waiters)

    def on_tick(self, *, is_stopping: bool = False) -> None:
        """Must be called once per tick. If `is_stopping` is True, the node proposes nothing."""
        self._tick += 1
        self._maybe_start_digests()
        if self._core.role is not RaftRole.LEADER:
            if self._comparison or self._next_waiters or self._is_requested:
                self.give_up()
        elif not is_stopping and self._proposals.may_propose():
            self._evaluate_digests()
            self._propose_findings()
            if self._is_due():
                self._begin()

    # Answering

    def _maybe_start_digests(self) -> None:
        """Starts to compute digests as soon as this node has caught up. No leader waits for the
        answers to the old CHECKs in the log."""
        core = self._core
        is_behind = not core.leader_id or self._store.last_applied < core.commit_index
        if self._computes_digests or is_behind:
            return
        self._computes_digests = True
        self._store.report_digests(self._report)
        self._send_to_leader(CaughtUp(wants_check=self._requests_at_start))

    def on_digest(self, digest: Digest) -> None:
        """Sends a digest of this node's own state to the leader."""
        self._counts["digests"] += 1
        if self._store.has_skipped_check:
            self._send_to_leader(CaughtUp(wants_check=False))
        applied = digest.applied
        if applied.term != self._core.term:
            return  # an earlier leader proposed this ComputeDigest
        self._last_digest_tick = self._tick
        value = with_members(digest)
        if value == UNREADABLE:
            self._log.error("the stored state cannot be read", index=applied.index)
        comparison = self._comparison
        if comparison is not None and comparison.index == applied.index:
            self._own_digest_ticks = self._tick - self._proposed_tick
        self._send_to_leader(DigestReport(DIGEST_FORMAT, applied.index, applied.term, value))

    def _send_to_leader(self, message: DigestReport | CaughtUp) -> None:
        leader = self._core.leader_id
        if leader == self._core.id:
            self.on_notice(leader, message)
        elif leader:
            self._send(leader, encode_notice(message))

    # Comparing

    def on_notice(self, sender: int, message: DigestReport | CaughtUp) -> None:
        comparison = self._comparison
        if isinstance(message, CaughtUp):
            self._is_requested |= message.wants_check
            if comparison is not None and not comparison.has_all([sender]):
                # The sender may have skipped this ComputeDigest, so clients get a new comparison.
                self._next_waiters += self._waiters
                self._waiters = []
                self._skipped_by.add(sender)
            return
        answer = ReplicaDigest(message.format, message.value)
        if (
            comparison is None
            or (message.check_index, message.term) != (comparison.index, comparison.term)
            or not comparison.add(sender, answer)
        ):
            self._counts["reports_refused"] += 1

    def _is_due(self) -> bool:
        comparison = self._comparison
        if not self._is_settled and comparison is not None:
            return bool(self._next_waiters) and self._may_replace(comparison)
        if self._next_waiters:
            return True
        elapsed_ticks = self._tick - max(self._last_digest_tick, self._proposed_tick)
        if len(replicas_of(self._members.membership)[0]) < 2:
            return False  # there is no other replica to compare with
        if self._is_requested and elapsed_ticks >= self._requested_interval_ticks:
            return True
        return 0 < self._interval_ticks <= elapsed_ticks

    def _may_replace(self, comparison: ReplicaComparison) -> bool:
        """Returns whether a client's request may replace the unsettled comparison."""
        # A request does not wait for replicas that are down, unless their digests are needed for a
        # majority. If a replica has skipped this comparison, the next one can decide instead.
        if comparison.is_split and not self._skipped_by:
            return False
        return comparison.has_all(self._members.failure_detector.alive() - self._skipped_by)

    def _begin(self) -> None:
        if not self._proposals.propose([ComputeDigest()]):
            return
        core = self._core
        replicas, voters = replicas_of(self._members.membership)
        self._comparison = ReplicaComparison(core.last_index, core.term, replicas, voters)
        self._is_settled = self._is_requested = False
        self._skipped_by = set()
        self._proposed_tick, self._own_digest_ticks = self._tick, None
        self._quarantined_once = set()
        self._waiters, self._next_waiters = self._next_waiters, []
        self._counts["compared"] += 1

    def _evaluate_digests(self) -> None:
        """Handles the replies to the current comparison. Replies that arrive after its end are also
        compared, because the data of a slow replica can be wrong, too."""
        comparison = self._comparison
        if comparison is None:
            return
        for node_id in comparison.divergent():
            self._on_divergent_replica(comparison, node_id)
        if self._is_settled:
            return
        is_over = comparison.is_complete or self._has_timed_out()
        if comparison.is_split and (is_over or comparison.has_no_majority):
            self._on_split(comparison)
            is_over = True
        if self._waiters and (
            is_over or comparison.has_all(self._members.failure_detector.alive())
        ):
            waiters, self._waiters = self._waiters, []
            self._replies.answer(waiters, [_reply(self._core.id, comparison)] * len(waiters))
        self._is_settled = is_over

    def _has_timed_out(self) -> bool:
        timeout_ticks = self._timeout_ticks + OWN_DURATIONS * (self._own_digest_ticks or 0)
        return self._tick - self._proposed_tick >= timeout_ticks

    def _on_divergent_replica(self, comparison: ReplicaComparison, node_id: int) -> None:
        member = self._members.membership.get(node_id)
        if node_id in self._quarantined_once or member is None or not member.directory_id:
            return  # the member was already handled, was removed, or has not registered yet
        self._quarantined_once.add(node_id)
        if comparison.replicas[node_id] not in (0, member.directory_id):
            return  # the member's data directory was replaced in the meantime
        self._counts["divergent"] += 1
        self._to_quarantine[node_id] = member.directory_id
        self._log.error("replica differs", node=node_id, index=comparison.index)

    def _on_split(self, comparison: ReplicaComparison) -> None:
        self._counts["split"] += 1
        self._must_raise_alarm = True
        digests = {f"node_{node}": value.hex() for node, _, value in comparison.rows()}
        self._log.error("replicas differ, no majority", index=comparison.index, **digests)

    # Proposing the results

    def _propose_findings(self) -> None:
        quarantined = frozenset(self._store.quarantined)
        for node_id, directory_id in list(self._to_quarantine.items()):
            if (node_id, directory_id) in quarantined:
                del self._to_quarantine[node_id]
        if Alarm.CORRUPT in self._store.alarms:
            self._must_raise_alarm = False
        operations: list[Operation] = [
            QuarantineChange(node_id, directory_id, True)
            for node_id, directory_id in self._to_quarantine.items()
        ]
        operations += [QuarantineChange(*replica, False) for replica in self._outdated(quarantined)]
        if self._must_raise_alarm:
            operations.append(LeaderAlarm(Alarm.CORRUPT, True))
        if operations:
            self._proposals.propose(operations)

    def _outdated(self, quarantined: Collection[tuple[int, int]]) -> list[tuple[int, int]]:
        """Returns quarantined replicas that no longer exist, because the node was removed or has a
        new data directory."""
        membership = self._members.membership
        outdated = []
        for node_id, directory_id in sorted(quarantined):
            member = membership.get(node_id)
            if member is None or member.directory_id not in (0, directory_id):
                outdated.append((node_id, directory_id))
        return outdated


def _reply(leader_id: int, comparison: ReplicaComparison) -> bytes:
    rows = comparison.rows()
    return schema.encode_results([ReplicasOk(leader_id, comparison.index, tuple(rows))])
