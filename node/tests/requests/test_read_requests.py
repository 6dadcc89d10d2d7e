"""A node serves each read at the requested consistency level, or refuses it after a timeout."""

from collections.abc import Callable
from typing import Any

import pytest
from msgspec import structs

from metastore.base.decoding import unpack
from metastore.engines.auth.authorizer import DENIED, NO_NAME
from metastore.node.raft.messages import (
    Heartbeat,
    HeartbeatReply,
)
from metastore.node.requests import pending_reads, read_requests
from metastore.node.requests.hash_requests import HASHES_MAX, Hashed
from metastore.node.requests.pending_reads import READ_TIMEOUT_TICKS
from metastore.node.requests.read_requests import READING_S_PER_TURN
from metastore.node.tests.driven_node import Runtime, ask, errors, get, put, results
from metastore.transport.limits import UNSENT_BYTES_MAX
from metastore.transport.protocol import envelope, schema
from metastore.transport.protocol.auth_ops import (
    AuthEnable,
    AuthStatus,
    ListUsers,
    PermissionCheck,
    UserAdd,
    UserGrant,
    UserHeader,
)
from metastore.transport.protocol.envelope import ErrorCode, ReadLevel
from metastore.transport.protocol.operations import (
    Hash,
    LeaseTimeToLive,
    ListAlarms,
    ListLeases,
    Operation,
    SessionHeader,
)
from metastore.transport.protocol.results import Code
from metastore.transport.protocol.rules import FRAMING_BYTES, SECRET_BYTES

type MakeRuntime = Callable[..., Runtime]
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


def test_a_confirmed_read_is_refused_after_a_timeout_if_its_index_is_not_applied(
    leader: Runtime,
) -> None:
    ask(leader, 1, get())
    leader.barrier.enter().read_index = 1000
    leader.reads.serve()
    leader.ticks.count += READ_TIMEOUT_TICKS
    leader.reads.expire()
    assert [error.code for error in errors(leader)] == [ErrorCode.UNAVAILABLE]
    assert len(leader.reads.pending) == 0


@pytest.mark.parametrize("operation", [Hash(b"x"), (48, 1), b"", ()])
def test_a_follower_refuses_a_malformed_request_as_invalid(
    make_runtime: MakeRuntime, operation: Operation
) -> None:
    node = make_runtime(THREE)
    ask(node, 1, schema.encode_request([operation]), ReadLevel.LOCAL)
    assert [error.code for error in errors(node)] == [ErrorCode.INVALID]


# --- hashes


def hash_request(revision: int = 0) -> bytes:
    return schema.encode_request([Hash(revision)])


def test_a_hash_request_waits_for_its_read_index(leader: Runtime) -> None:
    ask(leader, 1, hash_request())
    leader.settle()
    assert leader.inbox.empty()
    assert len(leader.reads.pending) == 1


def test_simultaneous_hash_requests_beyond_the_limit_are_refused(
    alone: Runtime, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(alone.store, "hash_at", lambda revision, done: None)
    for number in range(HASHES_MAX + 1):
        ask(alone, number, hash_request(number), ReadLevel.LOCAL)
    [error] = errors(alone)
    assert (error.request_id, error.code) == (HASHES_MAX, ErrorCode.UNAVAILABLE)
    question = (0, alone.store.last_applied)
    alone.serving.hashes.on_hashed(Hashed(question, schema.encode_results([])))
    ask(alone, 99, hash_request(99), ReadLevel.LOCAL)
    assert results(alone) == [0], "expected only the result of the finished hash"


def test_simultaneous_requests_for_the_same_hash_share_one_computation(
    alone: Runtime, monkeypatch: pytest.MonkeyPatch
) -> None:
    begun: list[int] = []
    monkeypatch.setattr(alone.store, "hash_at", lambda revision, done: begun.append(revision))
    question = (0, alone.store.last_applied)
    for number in range(HASHES_MAX + 1):
        ask(alone, number, hash_request(), ReadLevel.LOCAL)
    alone.serving.hashes.on_hashed(Hashed(question, schema.encode_results([])))
    assert begun == [0]
    assert results(alone) == list(range(HASHES_MAX + 1))
    ask(alone, 99, hash_request(), ReadLevel.LOCAL)
    assert begun == [0, 0], "a finished hash must not be cached"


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
    monkeypatch.setattr(pending_reads, "READS_BYTES_MAX", 2 * len(get()))
    for number in range(3):
        ask(leader, number, get())
    [refused] = errors(leader)
    assert (refused.request_id, refused.code) == (2, ErrorCode.UNAVAILABLE)
    assert "slow down" in refused.message
    ask(leader, 3, get(), ReadLevel.LOCAL)
    assert [answer.request_id for answer in leader.answers()] == [3]


REVISION = 3
ENABLE = (
    UserAdd("root", b""),
    UserGrant("root", "root"),
    AuthEnable(b"s" * SECRET_BYTES),
)
HASH = Hash(0)


def request(*operations: Operation) -> bytes:
    return schema.encode_request(operations)


def answered(node: Runtime) -> Any:
    """Returns the results in the only reply."""
    [answer] = node.answers()
    assert isinstance(answer, envelope.Results)
    return unpack(answer.results)


@pytest.fixture
def guarded(alone: Runtime) -> Runtime:
    """A node with authentication enabled."""
    ask(alone, 1, request(*ENABLE))
    alone.settle()
    assert results(alone) == [1]
    return alone


READS = (
    schema.range_(b"k"),
    schema.filtered_range(schema.range_(b"k")),
    schema.txn([], [schema.range_(b"k")]),
    LeaseTimeToLive(7, True),
    ListLeases(),
    ListAlarms(),
    HASH,
    AuthStatus(),
    ListUsers(),
    PermissionCheck(1, b"k", b""),
)


@pytest.mark.parametrize("operation", READS, ids=lambda operation: type(operation).__name__)
@pytest.mark.parametrize("header", [(), (UserHeader("u", 1, 0),)])
def test_every_kind_of_read_is_answered_without_a_log_entry(
    make_runtime: MakeRuntime, header: Any, operation: Operation
) -> None:
    node = make_runtime(THREE)
    ask(node, 1, request(*header, operation), ReadLevel.LOCAL)
    if operation == HASH:
        node.serving.hashes.on_hashed(node.inbox.get(timeout=10))
    [result] = answered(node)
    assert result[0] == Code.OK
    assert len(node.writes.pending) == 0


@pytest.mark.parametrize(
    "operations",
    [
        [schema.txn([], [schema.range_(b"k")], [schema.put(b"k", b"v")])],
        [UserHeader("u", 1, 0), schema.range_(b"k"), schema.put(b"k", b"v")],
        [UserHeader("u", 1, 0), UserAdd("x", b"")],
        [AuthStatus(), UserAdd("x", b"")],
        [SessionHeader(1, 1, 0), UserHeader("u", 1, 0), schema.range_(b"k")],
    ],
    ids=["a put", "a put after a range", "a new user", "a new user nobody asks for", "a session"],
)
def test_a_request_that_may_write_is_not_served_as_a_read(
    make_runtime: MakeRuntime, operations: list[Operation]
) -> None:
    node = make_runtime(THREE)
    ask(node, 1, request(*operations), ReadLevel.LOCAL)
    node.turn()
    [error] = errors(node)
    assert error.code == ErrorCode.NOT_LEADER


def test_only_root_can_request_a_hash(guarded: Runtime, monkeypatch: pytest.MonkeyPatch) -> None:
    begun: list[int] = []
    monkeypatch.setattr(guarded.store, "hash_at", lambda revision, done: begun.append(revision))
    for user, refusal in (("u", DENIED), ("", NO_NAME)):
        ask(guarded, 2, request(UserHeader(user, REVISION, 0), HASH), ReadLevel.LOCAL)
        assert answered(guarded) == (structs.astuple(refusal),)
    assert begun == []
    ask(guarded, 3, request(UserHeader("root", REVISION, 0), HASH), ReadLevel.LOCAL)
    assert begun == [0]
    assert guarded.answers() == []


EVERYTHING = schema.encode_request([schema.range_(b"\0", b"\0")])
VALUE = b"v" * 1000


@pytest.fixture
def full(alone: Runtime) -> Runtime:
    """A leader that stores the keys k0, k1 and k2, with 1000 bytes each."""
    puts = [schema.put(b"k%d" % number, VALUE) for number in range(3)]
    ask(alone, 1, schema.encode_request(puts))
    alone.settle()
    assert results(alone) == [1]
    return alone


@pytest.fixture
def slowly(full: Runtime, monkeypatch: pytest.MonkeyPatch) -> Runtime:
    """A leader on which each read uses the whole time that a turn has for reads."""
    read = full.store.begin_read

    def slow(*arguments: object) -> bytes:
        full.environment.now_s += READING_S_PER_TURN
        return read(*arguments)  # type: ignore[arg-type]

    monkeypatch.setattr(full.store, "begin_read", slow)
    return full


def test_a_read_reports_the_applied_index_although_more_is_committed(
    full: Runtime, monkeypatch: pytest.MonkeyPatch
) -> None:
    applied = full.store.last_applied
    monkeypatch.setattr(type(full.store), "last_applied", applied - 1)
    ask(full, 2, get(), ReadLevel.LOCAL)
    assert [frame.log_index for frame in full.answers()] == [applied - 1]


@pytest.mark.parametrize("bound", ["REPLY_FRAME_BYTES_MAX", "REPLY_KEYS_MAX"])
def test_a_read_whose_reply_would_be_too_large_is_refused(
    full: Runtime, monkeypatch: pytest.MonkeyPatch, bound: str
) -> None:
    room = 2 * (len(VALUE) + FRAMING_BYTES) + read_requests.ENVELOPE_BYTES + 10
    monkeypatch.setattr(read_requests, bound, 2 if "KEYS" in bound else room)
    ask(full, 1, EVERYTHING, ReadLevel.LOCAL)
    [refused] = errors(full)
    assert (refused.request_id, refused.code) == (1, ErrorCode.TOO_LARGE)
    assert "read with a limit" in refused.message
    two = schema.encode_request([schema.range_(b"\0", b"\0", limit=1)])
    ask(full, 2, two, ReadLevel.LOCAL)
    assert results(full) == [2]


def test_large_reads_are_refused_while_too_many_bytes_are_unsent(
    full: Runtime, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(read_requests, "LARGE_REPLY_BYTES", 2 * len(VALUE))
    full.sockets.unsent = UNSENT_BYTES_MAX
    ask(full, 1, EVERYTHING, ReadLevel.LOCAL)
    [refused] = errors(full)
    assert (refused.request_id, refused.code) == (1, ErrorCode.UNAVAILABLE)
    ask(full, 2, get(), ReadLevel.LOCAL)
    full.sockets.unsent -= 1
    ask(full, 3, EVERYTHING, ReadLevel.LOCAL)
    assert results(full) == [2, 3]


@pytest.mark.parametrize("level", [ReadLevel.LINEARIZABLE, ReadLevel.LOCAL])
def test_reads_that_take_long_wait_for_later_turns(slowly: Runtime, level: int) -> None:
    for request_id in (1, 2, 3):
        ask(slowly, request_id, EVERYTHING, level)
    slowly.barrier.flush()
    slowly.carry_out()
    served = []
    while slowly.reads.serve():
        served.append(results(slowly))
    served.append(results(slowly))
    assert [request_id for turn in served for request_id in turn] == [1, 2, 3]
    assert max(map(len, served)) <= 2  # a local read starts before the reads of the turn
    assert len(slowly.reads.pending) == 0


def test_a_read_that_is_not_served_in_time_is_refused(slowly: Runtime) -> None:
    for request_id in (1, 2):
        ask(slowly, request_id, EVERYTHING, ReadLevel.LOCAL)
    assert results(slowly) == [1]
    slowly.ticks.count += READ_TIMEOUT_TICKS
    slowly.reads.expire()
    [refused] = errors(slowly)
    assert (refused.request_id, refused.code) == (2, ErrorCode.UNAVAILABLE)
