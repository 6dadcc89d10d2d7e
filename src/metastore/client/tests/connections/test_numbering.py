"""Sessions without a node: their ids, the numbers of writes, and the headers of requests."""

import pytest

from metastore import OutcomeUnknown
from metastore.client.connections import routing
from metastore.client.connections.connection import PendingRequest
from metastore.client.connections.routing import Session, add_header
from metastore.transport.protocol import schema
from metastore.transport.protocol.auth_ops import as_user
from metastore.transport.protocol.envelope import ReadLevel


def test_a_session_id_is_not_reused_after_a_failed_opening() -> None:
    """The cluster may have deleted the session before the second request arrives. With the same id,
    this request would open a session without the record of the writes already applied."""
    ids = iter(range(9))
    opened = routing.Sessions(lambda _: next(ids))
    first = opened.opening_or_none(0.0)
    assert first is not None
    assert opened.opening_or_none(0.0) is None
    first.fail(OutcomeUnknown("the answer was lost"))
    second = opened.opening_or_none(0.0)
    assert second is not None
    assert first.operations != second.operations


@pytest.mark.parametrize("count", [1, 14, 15, 16, 17, schema.OPERATIONS_MAX - 1])
def test_a_session_header_can_be_added_to_an_encoded_request(count: int) -> None:
    operations = [schema.put(b"%d" % number, b"v") for number in range(count)]
    largest = (1 << 63) - 1
    framed = add_header(schema.encode_request(operations), count, largest, 3, 2)
    header, *rest = schema.decode_request(framed)
    assert header == (schema.Op.SESSION, largest, 3, 2)
    assert rest == operations
    overhead = len(framed) - len(schema.encode_request(operations))
    assert overhead <= routing.HEADER_BYTES_MAX


def test_the_user_header_follows_the_session_header_and_needs_no_session_itself() -> None:
    header, keep_alive = as_user("u", 3), (int(schema.Op.LEASE_KEEP_ALIVE), 5)
    named = [
        PendingRequest([header, operation], ReadLevel.LOCAL, 0.0, use_sessions=True)
        for operation in (schema.range_(b"a"), keep_alive, schema.put(b"a", b"1"))
    ]
    assert [one.is_read for one in named] == [True, False, False]
    assert [one.wants_session for one in named] == [False, False, True]
    assert routing.Session(1).number(named[2], 0.0)
    numbered = schema.decode_request(named[2].request)
    assert [operation[0] for operation in numbered] == [schema.Op.SESSION, schema.Op.AS, 1]


def call() -> PendingRequest:
    return PendingRequest([schema.put(b"a", b"1")], ReadLevel.LINEARIZABLE, 0.0, use_sessions=True)


def below(numbered: PendingRequest) -> int:
    header = schema.decode_request(numbered.request)[0]
    return int(header[3])


def test_a_session_header_confirms_all_numbers_below_the_first_unanswered_one() -> None:
    session = Session(1)
    first, second, third, fourth = (call() for _ in range(4))
    assert all(session.number(each, 0.0) for each in (first, second, third))
    assert [below(each) for each in (first, second, third)] == [1, 1, 1]
    second.finish(())
    session.number(fourth, 0.0)
    assert below(fourth) == 1
    first.finish(())
    fifth = call()
    session.number(fifth, 0.0)
    assert below(fifth) == 3


def test_a_call_removed_from_the_session_does_not_count_as_unanswered() -> None:
    session = Session(1)
    first, second = call(), call()
    session.number(first, 0.0)
    first.session = None
    session.number(second, 0.0)
    assert below(second) == 2
