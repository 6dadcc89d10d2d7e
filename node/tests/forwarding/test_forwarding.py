"""Requests that a follower forwards to the leader. The leader accepts each request at most once and
in order, and each request gets a reply."""

from collections.abc import Callable

import pytest

from metastore.node import codec
from metastore.node.codec import MalformedMessage
from metastore.node.forwarding.forwarded import FRAME_OVERHEAD_BYTES, ForwardedClients
from metastore.node.forwarding.forwarder import (
    ASK_TICKS,
    FORMER_LEADER_TICKS,
    REPLY_TICKS_MAX,
    UNANSWERED_BYTES_MAX,
    Forwarder,
)
from metastore.node.raft.messages import Heartbeat
from metastore.node.tests.driven_node import CLIENT, Runtime, errors, put, results
from metastore.transport.client_socket import ClientMessage
from metastore.transport.limits import PEER_PAYLOAD_BYTES_MAX
from metastore.transport.protocol import envelope
from metastore.transport.protocol.envelope import ErrorCode, Request

INSTANCE_ID, OTHER_INSTANCE_ID = b"1" * 16, b"2" * 16
FOLLOWER, LEADER = 2, 3
USER = "k" * 40


class Follower:
    """A follower of node 3, and the payloads that it sends."""

    def __init__(self, node: Runtime, waiting_bytes_max: int = 64 << 20) -> None:
        self.node = node
        self.sent: list[codec.Notice] = []
        self.is_connected = True
        self.forwarder = Forwarder(
            node.core,
            INSTANCE_ID,
            node.replies,
            self._send,
            heartbeat_ticks=1,
            waiting_bytes_max=waiting_bytes_max,
        )
        self.follow(LEADER)

    def _send(self, node_id: int, payload: bytes) -> bool:
        if self.is_connected:
            self.sent.append(codec.decode_notice(payload))
        return self.is_connected

    def follow(self, leader_id: int) -> None:
        term = self.node.core.term + 1
        self.node.step(Heartbeat(sender=leader_id, to=1, term=term, commit_index=0))

    def ask(self, *request_ids: int, data: bytes = b"") -> codec.ForwardedRequests:
        """Forwards these requests in one payload, and returns the payload."""
        for request_id in request_ids:
            request = Request(request_id, 0, data or put(request_id), may_be_forwarded=True)
            self.forwarder.add(CLIENT, request, USER)
        self.forwarder.flush()
        return self.last()

    def last(self) -> codec.ForwardedRequests:
        assert isinstance(self.sent[-1], codec.ForwardedRequests)
        return self.sent[-1]

    def tick(self, count: int) -> None:
        for _ in range(count):
            self.forwarder.on_tick()


@pytest.fixture
def follower(make_runtime: Callable[..., Runtime]) -> Follower:
    return Follower(make_runtime((1, 2, 3)))


class Leader:
    """The leader, and the payloads that it sends to the follower."""

    def __init__(self, node: Runtime) -> None:
        self.node = node
        self.sent: list[codec.Notice] = []
        self.clients = ForwardedClients(node.core, self._send)

    def _send(self, node_id: int, payload: bytes) -> bool:
        assert node_id == FOLLOWER
        self.sent.append(codec.decode_notice(payload))
        return True

    def accept(
        self,
        first: int,
        count: int,
        *,
        start: int = 1,
        term: int = 0,
        instance_id: bytes = INSTANCE_ID,
    ) -> list[int]:
        """Sends a payload to the leader. Returns the numbers of the accepted requests."""
        rows = [(CLIENT, USER, put(n)) for n in range(count)]
        requests = codec.ForwardedRequests(
            instance_id, term or self.node.core.term, start, first, rows
        )
        return [message.frame.request_id for message in self.clients.accept(FOLLOWER, requests)]

    def message(self) -> ClientMessage:
        row = (CLIENT, USER, put(1))
        requests = codec.ForwardedRequests(INSTANCE_ID, self.node.core.term, 1, 1, [row])
        [message] = self.clients.accept(FOLLOWER, requests)
        return message


@pytest.fixture
def leading(leader: Runtime) -> Leader:
    return Leader(leader)


def test_a_forwarded_request_is_accepted_once_though_it_arrives_twice(leading: Leader) -> None:
    assert leading.accept(1, 3) == [1, 2, 3]
    assert leading.accept(1, 3) == []
    assert leading.accept(4, 1) == [4]
    assert leading.sent == []


def test_requests_after_a_lost_one_are_refused_until_the_follower_starts_a_new_sequence(
    leading: Leader,
) -> None:
    assert leading.accept(1, 1) == [1]
    assert leading.accept(3, 1) == []
    assert leading.sent == [codec.RequestsLost(INSTANCE_ID, 2, 3)]
    assert leading.accept(2, 1) == []  # this request was only late, but the follower has refused it
    assert leading.accept(4, 1) == []
    assert leading.sent[1:] == [codec.RequestsLost(INSTANCE_ID, 4, 4)]
    assert leading.accept(5, 1, start=5) == [5]


def test_a_leader_does_not_accept_requests_that_were_forwarded_in_an_earlier_term(
    leading: Leader,
) -> None:
    assert leading.accept(1, 1, term=leading.node.core.term - 1) == []
    assert leading.sent == []  # the leader does not report the request as lost either


def test_the_numbers_of_forwarded_requests_start_again_after_a_restart_of_the_follower(
    leading: Leader,
) -> None:
    assert leading.accept(1, 5) == [1, 2, 3, 4, 5]
    assert leading.accept(1, 1, instance_id=OTHER_INSTANCE_ID) == [1]


def test_a_forwarded_request_contains_the_key_of_its_client(leading: Leader) -> None:
    message = leading.message()
    assert message.principal == USER
    assert message.identity != CLIENT  # a client of the leader may have the same id


def test_all_replies_of_a_turn_are_sent_to_the_follower_in_one_payload(leading: Leader) -> None:
    identity = leading.message().identity
    answers = [envelope.Results(number, 7, 0, b"r").encode() for number in (1, 2)]
    for answer in answers:
        leading.clients.reply(identity, [answer])
    leading.clients.flush()
    assert leading.sent == [codec.ForwardedReplies(INSTANCE_ID, answers)]


def test_a_reply_too_large_to_forward_ends_with_an_unknown_outcome(leading: Leader) -> None:
    size = PEER_PAYLOAD_BYTES_MAX - FRAME_OVERHEAD_BYTES
    leading.clients.reply(
        leading.message().identity, [envelope.Results(9, 7, 0, b"x" * size).encode()]
    )
    leading.clients.flush()
    [answers] = leading.sent
    assert isinstance(answers, codec.ForwardedReplies)
    error = envelope.decode_node_frame(answers.frames[0])
    assert isinstance(error, envelope.Error)
    assert (error.request_id, error.code) == (9, ErrorCode.OUTCOME_UNKNOWN)


def test_a_client_gets_the_leaders_answer_under_its_own_request_id(follower: Follower) -> None:
    first, second = follower.ask(70, 71), follower.ask(72)
    assert (first.start, first.first, second.start, second.first) == (1, 1, 1, 3)
    assert [client for client, _, _ in first.requests] == [CLIENT] * 2
    refusal = envelope.Error(2, ErrorCode.PERMISSION_DENIED, "no").encode()
    reported = [envelope.Results(1, 7, 0, b"r").encode(), refusal]
    follower.forwarder.on_replies(codec.ForwardedReplies(INSTANCE_ID, reported))
    follower.forwarder.on_replies(codec.ForwardedReplies(INSTANCE_ID, reported))
    assert [frame.request_id for frame in follower.node.answers()] == [70, 71]


def test_a_follower_ignores_replies_to_its_previous_process(follower: Follower) -> None:
    follower.ask(70)
    reported = codec.ForwardedReplies(OTHER_INSTANCE_ID, [envelope.Results(1, 7, 0, b"r").encode()])
    follower.forwarder.on_replies(reported)
    follower.forwarder.on_lost(codec.RequestsLost(OTHER_INSTANCE_ID, 1, 1))
    assert follower.node.answers() == []


def test_a_forwarded_request_that_was_lost_is_refused_as_unavailable(follower: Follower) -> None:
    follower.ask(70)
    follower.ask(71)
    follower.forwarder.on_lost(codec.RequestsLost(INSTANCE_ID, 2, 2))
    [refused] = errors(follower.node)
    assert (refused.request_id, refused.code) == (71, ErrorCode.UNAVAILABLE)
    assert follower.ask(72).start == 3


def test_a_follower_checks_whether_its_last_forwarded_request_has_arrived(
    follower: Follower,
) -> None:
    follower.ask(70)
    follower.tick(ASK_TICKS)
    question = follower.last()
    assert (question.first, question.requests) == (2, [])


def test_a_forwarded_request_without_a_reply_ends_with_an_unknown_outcome(
    follower: Follower,
) -> None:
    follower.ask(70)
    follower.tick(REPLY_TICKS_MAX)
    assert errors(follower.node) == []
    follower.tick(1)
    [unknown] = errors(follower.node)
    assert (unknown.request_id, unknown.code) == (70, ErrorCode.OUTCOME_UNKNOWN)


def test_replies_of_the_previous_leader_are_accepted_for_a_limited_time(follower: Follower) -> None:
    follower.ask(70, 71)
    follower.follow(2)
    assert follower.ask(72).start == 3
    follower.tick(FORMER_LEADER_TICKS)
    reported = codec.ForwardedReplies(INSTANCE_ID, [envelope.Results(1, 7, 0, b"r").encode()])
    follower.forwarder.on_replies(reported)
    assert results(follower.node) == [70]
    follower.tick(1)
    [unknown] = errors(follower.node)
    assert (unknown.request_id, unknown.code) == (71, ErrorCode.OUTCOME_UNKNOWN)


def test_nothing_is_forwarded_while_the_leader_sends_no_heartbeats(follower: Follower) -> None:
    for _ in range(4):
        follower.node.core.tick()
    follower.forwarder.add(CLIENT, Request(70, 0, put(1), may_be_forwarded=True), USER)
    [refused] = errors(follower.node)
    assert (refused.request_id, refused.code) == (70, ErrorCode.UNAVAILABLE)
    assert follower.sent == []


def test_a_request_that_cannot_be_sent_to_the_leader_is_refused_as_unavailable(
    follower: Follower,
) -> None:
    follower.is_connected = False
    request = Request(70, 0, put(1), may_be_forwarded=True)
    follower.forwarder.add(CLIENT, request, USER)
    follower.forwarder.flush()
    [refused] = errors(follower.node)
    assert (refused.request_id, refused.code) == (70, ErrorCode.UNAVAILABLE)


def test_a_follower_limits_the_size_of_unanswered_forwarded_requests(follower: Follower) -> None:
    follower.ask(*range(10), data=b"x" * (UNANSWERED_BYTES_MAX // 4))
    requests = [row for sent in follower.sent for row in sent.requests]  # type: ignore[union-attr]
    assert len(requests) == 4
    reported = [envelope.Results(number, 7, 0, b"r").encode() for number in range(1, 5)]
    follower.forwarder.on_replies(codec.ForwardedReplies(INSTANCE_ID, reported))
    follower.forwarder.flush()
    assert follower.last().first > 4


def test_only_a_single_request_may_exceed_the_limit_of_waiting_bytes(follower: Follower) -> None:
    small = Follower(follower.node, waiting_bytes_max=1000)
    assert len(small.ask(70, 71, data=b"x" * 2000).requests) == 1
    [refused] = errors(small.node)
    assert (refused.request_id, refused.code) == (71, ErrorCode.UNAVAILABLE)
    assert small.ask(72).first == 2, "a request that was sent must not count towards the limit"


def test_a_stopping_follower_answers_all_waiting_requests(follower: Follower) -> None:
    follower.ask(70)
    follower.forwarder.add(CLIENT, Request(71, 0, put(1), may_be_forwarded=True), USER)
    follower.forwarder.give_up("the node stops")
    codes = {error.request_id: error.code for error in errors(follower.node)}
    assert codes == {70: ErrorCode.OUTCOME_UNKNOWN, 71: ErrorCode.UNAVAILABLE}


def test_a_forwarded_reply_of_an_unexpected_type_is_malformed(follower: Follower) -> None:
    follower.ask(70)
    greeting = envelope.Welcome(1, 5, 3, 3, []).encode()
    with pytest.raises(MalformedMessage):
        follower.forwarder.on_replies(codec.ForwardedReplies(INSTANCE_ID, [greeting]))
    assert len(follower.forwarder._pending) == 1
