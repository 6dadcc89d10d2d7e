"""Pending proposals: every waiting request gets a reply, and never that of another entry."""

import pytest

from metastore.node.requests.pending_proposals import (
    ENTRY_BYTES_MAX,
    PendingProposals,
    Request,
    is_plain_read,
    may_be_read,
    single_operation,
    split_by_size,
)
from metastore.transport.protocol import schema
from metastore.transport.protocol.auth_ops import AuthAction, as_user, auth


def request_of(size: int, request_id: int = 0) -> Request:
    return Request(b"client", request_id, b"x" * size)


def test_take_reports_the_requests_of_an_entry_as_committed_if_the_term_matches() -> None:
    pending = PendingProposals()
    pending.add(7, 3, [(b"a", 1), (b"b", 2)])
    assert pending.take(7, 3) == ([(b"a", 1), (b"b", 2)], True)
    assert len(pending) == 0


def test_take_reports_the_requests_of_an_entry_as_replaced_if_the_term_differs() -> None:
    pending = PendingProposals()
    pending.add(7, 3, [(b"a", 1)])
    assert pending.take(7, 4) == ([(b"a", 1)], False)


def test_take_returns_no_requests_for_an_entry_without_waiting_requests() -> None:
    assert PendingProposals().take(7, 3) == ((), False)


def test_take_all_returns_and_removes_all_waiting_requests() -> None:
    pending = PendingProposals()
    pending.add(7, 3, [(b"a", 1)])
    pending.add(8, 3, [(b"b", 2)])
    assert sorted(pending.take_all()) == [(b"a", 1), (b"b", 2)]
    assert pending.take_all() == []


def test_requests_are_split_into_entries_below_the_size_limit_in_order() -> None:
    half = ENTRY_BYTES_MAX // 2
    requests = [request_of(half, n) for n in range(5)]
    groups = list(split_by_size(requests))
    assert [len(group) for group in groups] == [2, 2, 1]
    assert [r.request_id for group in groups for r in group] == [0, 1, 2, 3, 4]


def test_a_request_above_the_size_limit_gets_its_own_entry() -> None:
    requests = [request_of(10), request_of(ENTRY_BYTES_MAX + 1), request_of(10)]
    assert [len(group) for group in split_by_size(requests)] == [1, 1, 1]


def test_no_requests_make_no_entry() -> None:
    assert list(split_by_size([])) == []


@pytest.mark.parametrize("count", [1, 15, 16, 70_000])
def test_a_request_that_begins_with_a_range_may_be_a_read(count: int) -> None:
    assert may_be_read(schema.encode_request([schema.range_(b"k")] * count))


def test_a_request_that_begins_with_a_put_is_not_a_read() -> None:
    assert not may_be_read(schema.encode_request([schema.put(b"k", b"v"), schema.range_(b"k")]))


@pytest.mark.parametrize("junk", [b"", b"\x91", b"\x00", b"\xc0\xc0", b"\xdc\x00", b"\xdd"])
def test_invalid_bytes_are_not_a_read_and_raise_no_error(junk: bytes) -> None:
    assert not may_be_read(junk)


# In a user's name


NAMES = ("", "u", "u" * 31, "u" * 32, "ü" * 127, "u" * 255, "u" * 256, "u" * 1024)
REVISIONS = (0, 1, 127, 128, 255, 256, 65535, 65536, (1 << 32) - 1, 1 << 32, (1 << 63) - 1, -1)
SPELLED = [(name, revision) for name in NAMES for revision in REVISIONS]
# MetaStore's clients never write such names and numbers, so the full decoder examines them.
UNUSUAL = {(name, revision) for name, revision in SPELLED if revision < 0 or len(name) > 255}


@pytest.mark.parametrize(("name", "revision"), SPELLED)
@pytest.mark.parametrize("count", [1, 20])
def test_reads_and_writes_are_recognized_after_a_user_name(
    name: str, revision: int, count: int
) -> None:
    header = as_user(name, revision)
    is_unusual = (name, revision) in UNUSUAL
    reads = schema.encode_request([header, *[schema.range_(b"k")] * count])
    writes = schema.encode_request([header, *[schema.put(b"k", b"v")] * count])
    assert may_be_read(reads)
    assert may_be_read(writes) is is_unusual
    if not is_unusual:
        code = single_operation(reads)
        assert code == (schema.Op.RANGE if count == 1 else 0)
        assert is_plain_read(code) is (count == 1)
    else:
        assert single_operation(reads) == 0


@pytest.mark.parametrize(
    "operation",
    [
        schema.filtered_range(schema.range_(b"k")),
        (int(schema.Op.LEASE_TIME_TO_LIVE), 7, True),
        (int(schema.Op.LEASES),),
        (int(schema.Op.HASH), 0),
        (int(schema.Op.ALARMS),),
    ],
    ids=lambda operation: str(operation[0]),
)
def test_plain_reads_are_recognized_with_and_without_a_user_name(
    operation: schema.Operation,
) -> None:
    for header in ((), (as_user("u", 300),)):
        code = single_operation(schema.encode_request([*header, operation]))
        assert code == operation[0]
        assert is_plain_read(code)


def test_transactions_and_auth_operations_may_be_reads_but_are_not_plain_reads() -> None:
    for operation in (schema.txn([]), auth(AuthAction.STATUS), auth(AuthAction.USER_LIST)):
        for header in ((), (as_user("u", 3),)):
            request = schema.encode_request([*header, operation])
            assert may_be_read(request)
            assert not is_plain_read(single_operation(request))


def test_a_truncated_or_invalid_user_header_raises_no_error() -> None:
    whole = schema.encode_request([as_user("user" * 20, 70_000), schema.range_(b"k")])
    # Tests all cuts up to the revision. For later cuts, the decoder decides.
    cut_at = whole.index(b"\xce") + 5
    for length in range(4, cut_at + 1):
        assert may_be_read(whole[:length])
        assert single_operation(whole[:length]) == 0
    longer = [(int(schema.Op.AS), "u", 1, schema.range_(b"k")), schema.put(b"k", b"v")]
    assert single_operation(schema.encode_request(longer)) == 0
    for place in range(1, cut_at):
        for byte in (0x00, 0x92, 0x94, 0xC0, 0xD9, 0xDA, 0xFF):
            strange = whole[:place] + bytes((byte,)) + whole[place + 1 :]
            may_be_read(strange)
            single_operation(strange)
