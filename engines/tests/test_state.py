"""The state machine: the same log gives the same state and the same replies on every replica."""

import itertools
from collections.abc import Iterator
from typing import get_args

import pytest

from metastore.base.decoding import unpack
from metastore.engines import state as state_module
from metastore.engines.contract import EntryUnreadable, StorageDamaged
from metastore.engines.leases.leased_keys import LEASED_ROW
from metastore.engines.memory.records import MemoryRecords
from metastore.engines.meta_rows import SCALARS_ROW, MetaRow
from metastore.engines.state import State
from metastore.engines.tests.state_machine import (
    TERM,
    Machine,
    random_entries,
    read_at_once,
    visible_versions,
)
from metastore.transport.protocol import rules, schema
from metastore.transport.protocol.operations import (
    Compact,
    FilteredRange,
    Hash,
    Header,
    InternalOperation,
    LeaseCheckpoint,
    LeaseExpire,
    LeaseGrant,
    LeaseKeepAlive,
    LeaseRevoke,
    ListLeases,
    Operation,
    Put,
    Range,
    SessionClose,
    SessionHeader,
    SessionOpen,
    Txn,
)
from metastore.transport.protocol.results import Code
from metastore.transport.protocol.schema import StoreOperation, code_of

PUT = schema.put(b"k", b"v")
ENTRIES = 300


def everything(state: State) -> tuple[object, ...]:
    """Returns everything that is the same on all replicas. The size is not, because it depends on
    the progress of the physical compaction."""
    rows = [row for row in state.meta_rows() if row[0] != SCALARS_ROW]
    keys = state.keys
    scalars = (keys.revision, keys.compacted_revision, state.alarms.active)
    return rows, scalars, visible_versions(state)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(12))
def test_a_reloaded_state_gives_the_same_replies_as_a_state_that_was_never_reloaded(
    seed: int,
) -> None:
    steady, restarted = Machine(), Machine()
    for number, (term, data) in enumerate(random_entries(seed, ENTRIES)):
        if number % 50 == 25:
            restarted.reload()
        assert steady.apply(data, term) == restarted.apply(data, term)
        if number % 20 == 0:
            assert everything(steady.state) == everything(restarted.state)
    assert everything(steady.state) == everything(restarted.state)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(12))
def test_the_changed_rows_add_up_to_meta_rows(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    if seed % 2:  # small limits, so that sessions and replies are evicted often
        monkeypatch.setattr(rules, "SESSIONS_MAX", 3)
        monkeypatch.setattr(rules, "REPLIES_MAX", 2)
    machine = Machine()

    def tracked_rows() -> dict[bytes, bytes]:
        return dict(row for row in machine.state.meta_rows() if not row[0].startswith(LEASED_ROW))

    kept = tracked_rows()
    machine.state.collect_changed_rows()
    for term, data in random_entries(seed, ENTRIES):
        machine.apply(data, term)
        for name, value in machine.state.take_changed_rows().items():
            if value is None:
                kept.pop(name, None)
            else:
                kept[name] = value
        assert kept == tracked_rows()


def test_rows_are_sorted_by_name() -> None:
    kinds = set()
    for seed in range(3):
        machine = Machine()
        for term, data in random_entries(seed, ENTRIES):
            machine.apply(data, term)
            names = [name for name, _ in machine.state.meta_rows()]
            assert names == sorted(set(names))
            kinds |= {name.split(b"/")[0] for name in names}
    assert kinds == {
        b"auth",
        b"cursor",
        b"lease",
        b"leased",
        b"properties",
        b"reply",
        b"scalars",
        b"session",
        b"tags",
    }


@pytest.mark.parametrize("seed", range(6))
def test_an_iterator_over_rows_does_not_return_later_changes(seed: int) -> None:
    machine = Machine()
    frozen: list[tuple[Iterator[MetaRow], list[MetaRow]]] = []
    for number, (term, data) in enumerate(random_entries(seed, ENTRIES)):
        machine.apply(data, term)
        if number % 10 == 0:
            frozen.append((machine.state.meta_rows(), list(machine.state.meta_rows())))
    for late, early in frozen:
        assert list(late) == early


EDGES = [(1 << 64) - 1, 1 << 63, (1 << 63) - 1, -1, -(1 << 63)]


@pytest.mark.parametrize("number", EDGES)
def test_operations_with_the_largest_and_smallest_numbers_get_a_reply(number: int) -> None:
    machine = Machine()
    machine.state.collect_changed_rows()
    machine.run(PUT, PUT, LeaseGrant(1, 30), SessionOpen(1))
    for revision, end in itertools.product((0, 2, number), (b"", b"z", b"\0")):
        machine.one(Range(b"k", end, number, revision, 0))
        machine.one(FilteredRange(b"k", end, number, revision, 0, 1, 1, number, 0, 0, 0))
        nested = Range(b"k", end, number, revision, 0)
        machine.one(Txn(((0, 0, b"k", end, number),), (nested,), (nested,)))
    for kind in (SessionOpen, LeaseKeepAlive, LeaseRevoke, SessionClose):
        machine.one(kind(number))
    machine.one(Put(b"k", b"", number, number))
    machine.one(Compact(number, True))
    for lease_or_session, other in itertools.product((1, number), EDGES):
        machine.one(LeaseGrant(lease_or_session, other))
        machine.run(SessionHeader(lease_or_session, number, other), PUT)
    if number < 1 << 63:  # a leader never proposes larger numbers
        machine.lead(LeaseExpire(1, number), LeaseCheckpoint(1, number, number))
    machine.reload()


def test_one_reply_per_request_in_order() -> None:
    machine = Machine()
    requests = [
        schema.encode_request([PUT]),
        schema.encode_request([schema.put(b"", b"v")]),
        schema.encode_request([PUT, schema.range_(b"k"), ListLeases()]),
    ]
    replies = machine.apply(schema.encode_batch(requests))
    first, bad, last = map(unpack, replies)
    assert first == ((0, 2, None),)
    assert bad[0][0] == Code.INVALID_ARGUMENT
    assert len(bad) == 1
    assert [result[:2] for result in last] == [(0, 3), (0, 3), (0, 3)]


UNREADABLE = [
    (99, b"k"),
    (1, b"k", b"v", 0, 0, 0),
    Put(b"k", b"v", 0, 1024),
    schema.txn([], [(99, b"k")]),
]


@pytest.mark.parametrize("operation", UNREADABLE, ids=["code", "field", "flag", "nested"])
def test_an_entry_with_an_operation_of_a_later_release_raises_entry_unreadable(
    operation: Operation,
) -> None:  # I3
    machine = Machine()
    requests = [schema.encode_request([one]) for one in (PUT, operation)]
    before = everything(machine.state)
    with pytest.raises(EntryUnreadable, match="entry 1 of term 3 was written by a later release"):
        machine.apply(schema.encode_batch(requests))
    assert everything(machine.state) == before, "half an entry was applied"


@pytest.mark.parametrize(
    "data",
    [
        b"\xc1",
        b"\x07",
        b"\xa3abc",
        b"\xc4\x03abc",
        b"\x83\x01\x02\x03\x04\x05\x06",
        b"\x93\xc0\xc0\xc0",
        b"\x93\xc0\x03\xc4\x01\xc1",
        schema.encode_internal(TERM, [PUT]),
        schema.encode_internal(TERM, [(code_of(LeaseExpire), 1)]),
    ],
)
def test_an_entry_with_an_unknown_format_raises_entry_unreadable(data: bytes) -> None:  # I3
    with pytest.raises(EntryUnreadable):
        Machine().apply(data)


@pytest.mark.parametrize("element", [5, None, "text", (), {}])
def test_a_batch_with_an_element_that_is_no_request_raises_entry_unreadable(
    element: object,
) -> None:
    with pytest.raises(EntryUnreadable):
        Machine().apply(schema.encode_batch([element], 1))  # type: ignore[list-item]


@pytest.mark.parametrize("data", [b"", schema.encode_batch([]), schema.encode_internal(TERM, [])])
def test_an_entry_may_hold_no_requests(data: bytes) -> None:
    assert Machine().apply(data) == []


def test_a_client_cannot_send_internal_operations_of_the_leader() -> None:
    machine = Machine()
    machine.one(LeaseGrant(7, 30))
    assert machine.one(LeaseExpire(7, 0))[0] == Code.INVALID_ARGUMENT
    assert machine.read(ListLeases())[2] == (7,)


def test_a_leader_may_compact_in_its_term_only() -> None:
    machine = Machine()
    machine.run(PUT, PUT, PUT)
    machine.lead(Compact(3, False), term=4, proposed_in=3)
    assert machine.state.keys.compacted_revision == 0
    machine.lead(Compact(3, False))
    assert machine.state.keys.compacted_revision == 3


def test_a_hash_operation_is_refused_in_log_entries_and_in_reads() -> None:
    machine = Machine()
    refusal = (Code.UNIMPLEMENTED, "HASH_ELSEWHERE")
    assert machine.run(PUT, Hash(0)) == ((0, 2, None), refusal)
    assert machine.read(Hash(0)) == refusal


@pytest.mark.parametrize(
    "operation", [PUT, LeaseKeepAlive(1), SessionOpen(1), schema.txn([], [PUT])]
)
def test_the_read_method_refuses_write_operations(operation: Operation) -> None:
    machine = Machine()
    before = everything(machine.state)
    assert machine.read(operation) == (
        Code.INVALID_ARGUMENT,
        "INVALID_REQUEST",
        state_module.NOT_A_READ,
        (),
    )
    assert everything(machine.state) == before


def test_a_read_of_bad_bytes_gets_an_error_reply() -> None:
    (result,) = unpack(read_at_once(Machine().state, b"\xc1"))
    assert result[0] == Code.INVALID_ARGUMENT


@pytest.mark.parametrize(
    "row",
    [
        (b"of/a/later/release", b""),
        (b"scalars", b"\xc1"),
        (b"scalars", b"\x07"),
        (b"scalars", b"\x93\x01\x00\x00"),
    ],
)
def test_loading_an_unknown_or_malformed_row_raises_storage_damaged(
    row: tuple[bytes, bytes],
) -> None:
    with pytest.raises(StorageDamaged):
        State(MemoryRecords(), [row])


def test_every_operation_has_a_handler() -> None:
    state = Machine().state
    for_clients = {kind for kind in get_args(StoreOperation) if not issubclass(kind, Header)}
    assert set(state._operations()) == for_clients
    assert set(state._internal_operations()) == set(get_args(InternalOperation))
