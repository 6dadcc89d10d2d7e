"""Large replies are limited in size, in their use of memory, and in their time on the loop
(etcd#12342)."""

import pytest

from metastore.engines.reading.response_budget import FRAMING_BYTES, ReadUnfinished
from metastore.node.requests import read_requests
from metastore.node.requests.read_requests import READ_TIMEOUT_TICKS, READING_S_PER_TURN
from metastore.node.tests.driven_node import Runtime, ask, errors, get, results
from metastore.transport.limits import UNSENT_BYTES_MAX
from metastore.transport.protocol import schema
from metastore.transport.protocol.envelope import ErrorCode, ReadLevel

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
    read = full.store.read

    def slow(*arguments: object) -> bytes:
        full.environment.now_s += READING_S_PER_TURN
        return read(*arguments)  # type: ignore[arg-type]

    monkeypatch.setattr(full.store, "read", slow)
    return full


def test_a_read_reports_the_applied_index_although_more_is_committed(
    full: Runtime, monkeypatch: pytest.MonkeyPatch
) -> None:
    applied = full.store.last_applied
    monkeypatch.setattr(type(full.store), "last_applied", applied - 1)
    ask(full, 2, get(), ReadLevel.LOCAL)
    assert [frame.log_index for frame in full.answers()] == [applied - 1]


@pytest.mark.parametrize("bound", ["ANSWER_FRAME_BYTES_MAX", "ANSWER_KEYS_MAX"])
def test_a_read_whose_reply_would_be_too_large_is_refused(
    full: Runtime, monkeypatch: pytest.MonkeyPatch, bound: str
) -> None:
    room = 2 * (len(VALUE) + FRAMING_BYTES) + read_requests.ENVELOPE_BYTES + 10
    monkeypatch.setattr(read_requests, bound, 2 if "KEYS" in bound else room)
    ask(full, 1, EVERYTHING, ReadLevel.LOCAL)
    [refused] = errors(full)
    assert (refused.request_id, refused.code) == (1, ErrorCode.TOO_LARGE)
    assert "read with a limit, or scan" in refused.message
    two = schema.encode_request([schema.range_(b"\0", b"\0", limit=1)])
    ask(full, 2, two, ReadLevel.LOCAL)
    assert results(full) == [2]


def test_large_reads_are_refused_while_too_many_bytes_are_unsent(
    full: Runtime, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(read_requests, "LARGE_ANSWER_BYTES", 2 * len(VALUE))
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
    slowly.requests.flush()
    slowly.carry_out()
    served = []
    while slowly.reads.serve():
        served.append(results(slowly))
    served.append(results(slowly))
    assert [request_id for turn in served for request_id in turn] == [1, 2, 3]
    assert max(map(len, served)) <= 2  # a local read starts before the reads of the turn
    assert len(slowly.reads.pending) == 0


def test_a_count_that_takes_several_turns_delays_no_other_read(
    slowly: Runtime, monkeypatch: pytest.MonkeyPatch
) -> None:
    read, interruptions = slowly.store.read, [ReadUnfinished()] * 3

    def count(request: object, *arguments: object) -> bytes:
        reply = read(request, *arguments)  # type: ignore[arg-type]
        if request == schema.decode_request(EVERYTHING) and interruptions:
            raise interruptions.pop()
        return reply

    monkeypatch.setattr(slowly.store, "read", count)
    ask(slowly, 1, EVERYTHING, ReadLevel.LOCAL)
    assert slowly.reads.serve()
    ask(slowly, 2, get(), ReadLevel.LOCAL)
    turns = 2
    while slowly.reads.serve():
        turns += 1
    assert turns == 3  # one slice in each turn, after the slice at the arrival
    assert results(slowly) == [2, 1]


def test_a_read_that_is_not_served_in_time_is_refused(slowly: Runtime) -> None:
    for request_id in (1, 2):
        ask(slowly, request_id, EVERYTHING, ReadLevel.LOCAL)
    assert results(slowly) == [1]
    slowly.ticks.count += READ_TIMEOUT_TICKS
    slowly.reads.expire()
    [refused] = errors(slowly)
    assert (refused.request_id, refused.code) == (2, ErrorCode.UNAVAILABLE)
