"""Handles the requests of clients: decides for each whether it is a read, a write or neither.

read_requests.py serves the reads, write_requests.py proposes the writes, and membership/manager.py
changes the members. If a request is refused, the error code shows whether the client can safely
repeat the request.
"""

from collections.abc import Sequence

from metastore.node.consistency.checker import ConsistencyChecker
from metastore.node.membership.address_book import AddressBook
from metastore.node.membership.manager import MembershipManager
from metastore.node.raft.model import NO_NODE, Role
from metastore.node.raft.node import RaftCore
from metastore.node.replies import Replies
from metastore.node.requests.pending_proposals import (
    Request,
    is_about_members,
    is_check,
    is_member_list,
    is_plain_read,
    may_be_read,
    single_operation,
)
from metastore.node.requests.read_requests import ReadRequests
from metastore.node.requests.write_requests import STOPPING, WriteRequests
from metastore.transport.protocol import envelope, schema
from metastore.transport.protocol.envelope import ErrorCode, Hello
from metastore.transport.protocol.envelope import Request as ClientRequest

QUESTION_TIMEOUTS = 2  # election timeouts for which a HELLO can wait for a new leader


class RequestHandler:
    """Handles the requests of clients. The loop calls `request` for each request of a turn, then
    `flush` once."""

    def __init__(
        self,
        core: RaftCore,
        reads: ReadRequests,
        writes: WriteRequests,
        members: MembershipManager,
        address_book: AddressBook,
        checker: ConsistencyChecker,
        replies: Replies,
    ) -> None:
        self._core = core
        self.reads = reads
        self.writes = writes
        self._members = members
        self._address_book = address_book
        self._checker = checker
        self._replies = replies
        self.is_stopping = False  # whether new writes are refused
        self._tick = 0
        # The HELLO that waits for a new leader, and the tick of its arrival, by connection.
        self._questions: dict[bytes, tuple[Hello, int]] = {}

    def hello(self, identity: bytes, hello: Hello) -> None:
        cluster_id = self._members.cluster_id
        if hello.cluster_id not in (0, cluster_id):
            message = (
                f"the node that answers belongs to cluster {cluster_id}, not {hello.cluster_id}; "
                "check the addresses and cluster_id"
            )
            self._replies.refuse([(identity, hello.request_id)], ErrorCode.WRONG_CLUSTER, message)
            return
        if hello.other_than is not None and identity in self._questions:
            self._welcome(identity, self._questions.pop(identity)[0])  # replaced by this one
        if self._must_wait(hello):
            self._questions[identity] = (hello, self._tick)
        else:
            self._welcome(identity, hello)

    def _must_wait(self, hello: Hello) -> bool:
        return hello.other_than is not None and self._core.leader_id in (NO_NODE, hello.other_than)

    def _welcome(self, identity: bytes, hello: Hello) -> None:
        core, members = self._core, self._address_book.shown_to_clients()
        frame = envelope.encode_welcome(
            hello.request_id, self._members.cluster_id, core.id, core.leader_id, members
        )
        self._replies.add(identity, frame)

    def on_new_leader(self) -> None:
        """Answers the clients that wait for a new leader, and asks it for a read index."""
        questions, self._questions = self._questions, {}
        for identity, (hello, _) in questions.items():
            self._welcome(identity, hello)
        self.reads.pending.hurry()

    def on_tick(self) -> None:
        """Answers the clients that have waited in vain for a new leader."""
        self._tick += 1
        oldest = self._tick - QUESTION_TIMEOUTS * self._core.raft.config.election_timeout_ticks
        for identity, (hello, tick) in list(self._questions.items()):
            if tick <= oldest:
                del self._questions[identity]
                self._welcome(identity, hello)

    def request(self, identity: bytes, frame: ClientRequest) -> None:
        arrival_s = self._replies.times.arrival_s
        request = Request(identity, frame.request_id, frame.request, 0.0, arrival_s)
        if not self._address_book.has_data and not _is_member_change(frame.request):
            self._replies.refuse_not_leader([request.waiter])  # a read would find no keys
        elif may_be_read(frame.request):
            self._read_or_write(request, frame.read_level)
        else:
            leads = self._core.raft.role is Role.LEADER
            operations = self._decoded_or_none(request) if leads else ()
            if operations is not None:
                self._write(request, operations)

    def _decoded_or_none(self, request: Request) -> Sequence[schema.Operation] | None:
        """Returns the operations, or None if the request was malformed and has been refused.

        A malformed request must not reach the log, because replicas stop at entries that they
        cannot decode. The replicas assume that a later release wrote such an entry
        (engines/state.py)."""
        try:
            return schema.decode_request(request.data)
        except schema.MalformedRequest as error:
            self._replies.refuse([request.waiter], ErrorCode.INVALID, str(error))
            return None

    def _read_or_write(self, request: Request, level: int) -> None:
        if is_about_members(request.data):
            if not is_member_list(request.data):
                self._change_members(request)
                return
        elif not is_plain_read(single_operation(request.data)):
            operations = self._decoded_or_none(request)
            if operations is None:
                return
            if not schema.is_read_only(operations):
                self._write(request, operations)
                return
        self.reads.add(request, level)

    def _write(self, request: Request, operations: Sequence[schema.Operation]) -> None:
        if self.is_stopping:
            self._replies.refuse([request.waiter], ErrorCode.UNAVAILABLE, STOPPING)
        else:
            self.writes.add(request, operations)

    def _change_members(self, request: Request) -> None:
        if self.is_stopping:
            self._replies.refuse([request.waiter], ErrorCode.UNAVAILABLE, STOPPING)
        elif is_check(request.data):
            self._checker.request(request.waiter)
        else:
            self._members.request(request.waiter, request.data)

    @property
    def are_waiting(self) -> bool:
        """Returns whether `flush` may have something to do."""
        return bool(self.writes.waiting_bytes or self.reads.pending.size_bytes)

    def flush(self) -> None:
        """Proposes the waiting writes, and requests a read index for the waiting reads."""
        self.writes.flush()
        self.reads.flush()

    def give_up(self, reason: str) -> None:
        """Refuses all waiting writes and changes of the members. Must be called when leadership is
        lost or the node stops."""
        self._members.give_up(reason, is_final=self.is_stopping)
        self.writes.give_up(reason, is_stopping=self.is_stopping)


def _is_member_change(request: bytes) -> bool:
    return may_be_read(request) and is_about_members(request) and not is_member_list(request)
