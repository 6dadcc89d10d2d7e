"""Serves the reads of clients. A linearizable read first waits for a read index (§6.4).

All reads of one turn share one read index. A read at the level LOCAL needs no read index, and a
read at the level LEASE needs none while the leader holds its lease.
"""

from metastore.node.membership.manager import MembershipManager
from metastore.node.raft.node import RaftCore
from metastore.node.requests.hash_requests import Hashed, HashRequests, TooManyHashes, is_hash
from metastore.node.requests.pending_proposals import Request, is_about_members
from metastore.node.requests.pending_reads import READS_BYTES_MAX, PendingReads
from metastore.node.requests.replies import Replies
from metastore.node.requests.store_reader import StoreReader
from metastore.node.runtime.ticks import Ticks
from metastore.transport.protocol import schema
from metastore.transport.protocol.envelope import ErrorCode, ReadLevel


class ReadRequests:
    """The reads of one node.

    The loop calls `flush` and `serve` once per turn, and `expire` once per tick."""

    def __init__(
        self,
        core: RaftCore,
        reader: StoreReader,
        hashes: HashRequests,
        members: MembershipManager,
        ticks: Ticks,
        replies: Replies,
        asker: bytes,
    ) -> None:
        """`asker` is described in PendingReads."""
        self._core = core
        self.reader = reader
        self._hashes = hashes
        self._members = members
        self._ticks = ticks
        self._replies = replies
        self.pending = PendingReads(asker)
        self.served: list[Request] = []  # in this turn; `serve` measures them together

    def add(self, request: Request, level: int) -> None:
        """Serves the read now if this is possible. Otherwise, the read waits."""
        has_lease = level == ReadLevel.LEASE and self._lease_holds()
        is_free = has_lease or level == ReadLevel.LOCAL
        reader = self.reader
        must_wait = self.pending.has_ready or reader.is_turn_over or reader.is_busy
        if is_free and not (must_wait or reader.is_held()):
            self._serve(request, self._ticks.count)
        elif not self.pending.has_room(request):
            text = f"reads of more than {READS_BYTES_MAX} bytes are waiting; slow down"
            self._replies.refuse([request.waiter], ErrorCode.UNAVAILABLE, text)
        elif is_free:
            self.pending.add_ready(request, self._ticks.count)
        else:
            self.pending.add(request, self._ticks.count)

    def _lease_holds(self) -> bool:
        self._core.want_lease()
        index = self._core.lease_index_or_none()
        # The process may have been paused after this turn had counted its ticks.
        return index is not None and index <= self.reader.last_applied and self._ticks.is_current()

    def flush(self) -> None:
        """Requests a read index if reads are waiting."""
        context = self.pending.to_ask(self._ticks.count)
        if context is not None:
            self._core.read_index(context)

    def serve(self) -> bool:
        """Serves the reads that are ready, within the time limit for a turn.

        Returns whether some reads must wait for the next turn. The limit ensures that the ticks
        continue."""
        if self.reader.is_busy:
            return True
        if self.reader.is_held():
            return False  # the report of the disk begins the next turn
        for tick, request in self.pending.take_ready(self.reader.last_applied):
            self._serve(request, tick)
            if self.reader.is_turn_over:
                break
        long = self.pending.long_or_none
        if long is not None and self.reader.serve(long.request, long.kept):
            self.served.append(long.request)
            self.pending.end_long()
        if self.served:
            self._replies.times.add_reads(self.served)
            self.served.clear()
        self.reader.end_turn()
        return self.pending.has_ready or self.pending.long_or_none is not None

    def expire(self) -> None:
        """Refuses the reads that have waited too long."""
        expired = [request.waiter for request in self.pending.take_expired(self._ticks.count)]
        if expired:
            self._replies.refuse(
                expired,
                ErrorCode.UNAVAILABLE,
                "the read was not served in time: no quorum confirmed it, or others took too long",
            )

    def _serve(self, request: Request, tick: int) -> None:
        """`tick` is the tick at which the request arrived."""
        if is_hash(request.data):
            self._start_hash(request)
        elif is_about_members(request.data):
            members = self._members.list_reply()
            self._replies.answer([request.waiter], [members], self.reader.last_applied)
        elif self.reader.serve(request, {}):
            self.served.append(request)
        else:
            self.pending.add_long(request, tick)

    def _start_hash(self, request: Request) -> None:
        try:
            refused = self._hashes.start(request.waiter, request.data)
        except schema.MalformedRequest as error:
            self._replies.refuse([request.waiter], ErrorCode.INVALID, str(error))
        except TooManyHashes as error:
            self._replies.refuse([request.waiter], ErrorCode.UNAVAILABLE, str(error))
        else:
            if refused is not None:
                self._replies.answer([request.waiter], [refused])

    def on_hashed(self, hashed: Hashed) -> None:
        waiters = self._hashes.on_done(hashed.question)
        self._replies.answer(waiters, [hashed.reply] * len(waiters))

    def give_up(self, reason: str) -> None:
        """Refuses all reads, because the node is stopping."""
        waiters = [request.waiter for request in self.pending.take_all()]
        self._replies.refuse(waiters, ErrorCode.UNAVAILABLE, reason)
