"""A node serves each read at the requested consistency level, or refuses it after a timeout."""

from collections.abc import Callable

import pytest

from metastore.node.raft.messages import (
    Heartbeat,
    HeartbeatReply,
)
from metastore.node.requests import read_requests
from metastore.node.requests.read_requests import HASHES_MAX, READ_TIMEOUT_TICKS, Hashed
from metastore.node.tests.driven_node import Runtime, ask, errors, get, put, results
from metastore.transport.protocol import envelope, schema
from metastore.transport.protocol.envelope import ErrorCode, ReadLevel
from metastore.transport.protocol.member_ops import members

MakeRuntime = Callable[..., Runtime]
THREE = (1, 2, 3)


def test_a_linearizable_read_waits_for_a_quorum_that_confirms_the_leader(
    leader: Runtime,
) -> None:
    ask(leader, 1, get())
    leader.settle()
    assert leader.answers() == []
    sequence = max(
        message.read_sequence for message in leader.sent() if isinstance(message, Heartbeat)
    )
    leader.step(HeartbeatReply(sender=3, to=1, term=leader.core.term, read_sequence=sequence))
    assert results(leader) == [1]


def test_a_lease_read_without_a_lease_waits_for_a_quorum(leader: Runtime) -> None:
    leader.core.end_lease()
    ask(leader, 1, get(), ReadLevel.LEASE)
    leader.settle()
    assert leader.answers() == []
    assert len(leader.reads.pending) == 1


def test_a_lease_read_under_a_lease_is_served_at_once(alone: Runtime) -> None:
    assert alone.core.lease_index_or_none() is not None
    ask(alone, 1, get(), ReadLevel.LEASE)
    assert results(alone) == [1]


def test_a_lease_read_waits_while_committed_entries_are_not_applied_yet(
    alone: Runtime, monkeypatch: pytest.MonkeyPatch
) -> None:
    ahead = alone.store.last_applied + 1
    monkeypatch.setattr(type(alone.core), "lease_index_or_none", lambda _: ahead)
    ask(alone, 1, get(), ReadLevel.LEASE)
    assert alone.answers() == []
    assert len(alone.reads.pending) == 1


def test_a_request_that_reads_and_writes_is_proposed(alone: Runtime) -> None:
    request = schema.encode_request([schema.range_(b"k"), schema.put(b"k", b"v")])
    ask(alone, 1, request, ReadLevel.LOCAL)
    assert alone.answers() == []
    alone.settle()
    assert results(alone) == [1]
    assert alone.store.key_count == 1


def test_a_confirmed_read_is_refused_after_a_timeout_if_its_index_is_not_applied(
    leader: Runtime,
) -> None:
    ask(leader, 1, get())
    context = leader.reads.pending.to_ask(0)
    assert context is not None
    leader.reads.pending.confirm(context, 1000)
    leader.reads.serve()
    leader.ticks.count += READ_TIMEOUT_TICKS
    leader.reads.expire()
    assert [error.code for error in errors(leader)] == [ErrorCode.UNAVAILABLE]
    assert len(leader.reads.pending) == 0


@pytest.mark.parametrize("operation", [(int(schema.Op.HASH), b"x"), (*members(), 1), b"", ()])
def test_a_follower_refuses_a_malformed_request_as_invalid(
    make_runtime: MakeRuntime, operation: schema.Operation
) -> None:
    node = make_runtime(THREE)
    ask(node, 1, schema.encode_request([operation]), ReadLevel.LOCAL)
    assert [error.code for error in errors(node)] == [ErrorCode.INVALID]


# --- hashes


def hash_request(revision: int = 0) -> bytes:
    return schema.encode_request([(int(schema.Op.HASH), revision)])


def test_a_hash_request_waits_for_its_read_index(leader: Runtime) -> None:
    ask(leader, 1, hash_request())
    leader.settle()
    assert leader.inbox.empty()
    assert len(leader.reads.pending) == 1


def test_a_hash_is_computed_on_another_thread_and_then_sent_to_the_client(alone: Runtime) -> None:
    ask(alone, 5, hash_request())
    alone.settle()
    assert alone.answers() == []
    alone.reads.on_hashed(alone.inbox.get(timeout=10))
    [answer] = alone.answers()
    assert isinstance(answer, envelope.Results)
    [result] = schema.decode_results(answer.results)
    assert (answer.request_id, result[0], len(result)) == (5, schema.Code.OK, 5)


def test_simultaneous_hash_requests_beyond_the_limit_are_refused(
    alone: Runtime, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(alone.store, "hash_at", lambda revision, done: None)
    for number in range(HASHES_MAX + 1):
        ask(alone, number, hash_request(number), ReadLevel.LOCAL)
    [error] = errors(alone)
    assert (error.request_id, error.code) == (HASHES_MAX, ErrorCode.UNAVAILABLE)
    question = (0, alone.store.last_applied)
    alone.reads.on_hashed(Hashed(question, schema.encode_results([])))
    ask(alone, 99, hash_request(99), ReadLevel.LOCAL)
    assert results(alone) == [0], "the one that is done, and none is refused"


def test_simultaneous_requests_for_the_same_hash_share_one_computation(
    alone: Runtime, monkeypatch: pytest.MonkeyPatch
) -> None:
    begun: list[int] = []
    monkeypatch.setattr(alone.store, "hash_at", lambda revision, done: begun.append(revision))
    question = (0, alone.store.last_applied)
    for number in range(HASHES_MAX + 1):
        ask(alone, number, hash_request(), ReadLevel.LOCAL)
    alone.reads.on_hashed(Hashed(question, schema.encode_results([])))
    assert begun == [0]
    assert results(alone) == list(range(HASHES_MAX + 1))
    ask(alone, 99, hash_request(), ReadLevel.LOCAL)
    assert begun == [0, 0], "what is done is not kept"


def test_hashes_of_different_revisions_or_states_are_computed_separately(
    alone: Runtime, monkeypatch: pytest.MonkeyPatch
) -> None:
    begun: list[int] = []
    monkeypatch.setattr(alone.store, "hash_at", lambda revision, done: begun.append(revision))
    ask(alone, 1, hash_request(), ReadLevel.LOCAL)
    ask(alone, 2, hash_request(1), ReadLevel.LOCAL)
    ask(alone, 3, put(1))
    alone.settle()
    ask(alone, 4, hash_request(), ReadLevel.LOCAL)
    assert begun == [0, 1, 0]


def test_reads_are_refused_while_too_many_bytes_wait(
    leader: Runtime, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(read_requests, "READS_BYTES_MAX", 2 * len(get()))
    for number in range(3):
        ask(leader, number, get())
    [refused] = errors(leader)
    assert (refused.request_id, refused.code) == (2, ErrorCode.UNAVAILABLE)
    assert "slow down" in refused.message
    ask(leader, 3, get(), ReadLevel.LOCAL)
    assert [answer.request_id for answer in leader.answers()] == [3]
