"""A node sends one reply to each waiting request, and the address of the leader if it refuses."""

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest

from metastore.node.replies import Replies
from metastore.node.tests.driven_node import Runtime
from metastore.transport.protocol import envelope
from metastore.transport.protocol.envelope import Error, ErrorCode, Results

MakeRuntime = Callable[..., Runtime]
CORE: Any = SimpleNamespace(
    raft=SimpleNamespace(term=5, log=SimpleNamespace(commit_index=9))
)  # the only part of the core that results need
WAITERS = ((b"client-1", 7), (b"client-2", 8))


def message(replies: Replies) -> dict[bytes, list[envelope.NodeFrame]]:
    got: dict[bytes, list[envelope.NodeFrame]] = {}

    def decode(identity: bytes, frames: list[bytes]) -> None:
        got[identity] = [envelope.decode_node_frame(frame) for frame in frames]

    replies.flush(decode)
    return got


def test_each_waiting_request_gets_its_own_results_and_the_term_of_the_node() -> None:
    replies = Replies(CORE)
    replies.answer(WAITERS, (b"one", b"two"))
    assert message(replies) == {
        b"client-1": [Results(7, b"one", 5, 9)],
        b"client-2": [Results(8, b"two", 5, 9)],
    }


def test_the_reply_to_a_read_has_the_applied_index_instead_of_the_commit_index() -> None:
    replies = Replies(CORE)
    replies.answer(WAITERS[:1], (b"one",), 8)
    assert message(replies) == {b"client-1": [Results(7, b"one", 5, 8)]}


def test_fewer_results_than_waiting_requests_raise_an_error() -> None:
    with pytest.raises(ValueError, match="shorter"):
        Replies(CORE).answer(WAITERS, (b"one",))


def test_a_refusal_contains_the_leader_for_every_waiting_request(leader: Runtime) -> None:
    message(leader.replies)
    leader.replies.refuse(WAITERS, ErrorCode.UNAVAILABLE, "not now")
    assert message(leader.replies) == {
        b"client-1": [Error(7, ErrorCode.UNAVAILABLE, "not now", 1)],
        b"client-2": [Error(8, ErrorCode.UNAVAILABLE, "not now", 1)],
    }


def test_a_refusal_states_that_no_leader_exists(make_runtime: MakeRuntime) -> None:
    node = make_runtime((1, 2, 3))
    node.replies.refuse_not_leader(WAITERS[:1])
    (error,) = message(node.replies)[b"client-1"]
    assert error == Error(7, ErrorCode.NOT_LEADER, "this node does not lead; no leader is known", 0)
