"""The alarms NOSPACE and CORRUPT, the operations that they refuse, and quarantined replicas."""

from typing import Any, get_args

import pytest

from metastore.engines.alarms import Alarms, allowed
from metastore.engines.contract import EntryUnreadable
from metastore.engines.tests.state_machine import SEEN, Machine
from metastore.transport.protocol import schema
from metastore.transport.protocol.auth_ops import AuthOperation, TokenHeader, UserHeader
from metastore.transport.protocol.operations import (
    Add,
    Alarm,
    AlarmChange,
    Cancel,
    Claim,
    Compact,
    ComputeDigest,
    DeleteRange,
    Ending,
    ExtendedCancel,
    ExtendedPut,
    FilteredRange,
    Flag,
    Hash,
    Hit,
    InternalOperation,
    LeaderAlarm,
    LeaseCheckpoint,
    LeaseEvict,
    LeaseExpire,
    LeaseGrant,
    LeaseKeepAlive,
    LeaseResume,
    LeaseRevoke,
    LeaseStamp,
    LeaseTimeToLive,
    ListAlarms,
    ListLeases,
    NewTimeline,
    Operation,
    QuarantineChange,
    Range,
    SessionClose,
    SessionHeader,
    SessionOpen,
    SessionTrim,
    Settle,
    SharedLeaseGrant,
    Unquarantine,
)
from metastore.transport.protocol.queue_keys import ready_key
from metastore.transport.protocol.results import Code
from metastore.transport.protocol.schema import StoreOperation

REFUSAL = (Code.RESOURCE_EXHAUSTED, "NO_SPACE")
CORRUPT = (Code.DATA_LOSS, "CORRUPT_CLUSTER")
A_PUT = schema.put(b"new", b"")
A_RANGE = schema.range_(b"k")
A_DELETE = schema.delete_range(b"k")


@pytest.fixture
def full() -> Machine:
    machine = Machine()
    machine.run(schema.put(b"k", b"v"), LeaseGrant(7, 30), SessionOpen(1))
    machine.lead(LeaderAlarm(Alarm.NOSPACE, True))
    return machine


@pytest.mark.parametrize(
    "operation",
    [
        A_PUT,
        LeaseGrant(8, 30),
        ExtendedPut(b"k", b"", 0, 0, 5),
        schema.txn([], [Add(b"n", 1, 0)]),
        Hit(b"l/", b"n", 1, 1000, None, 10, 0),
        schema.txn([], [A_PUT]),
        schema.txn([], [], [A_PUT]),
        schema.txn([], [schema.txn([], [A_RANGE], [A_DELETE, A_PUT])]),
    ],
)
def test_the_nospace_alarm_refuses_puts_and_lease_grants(full: Machine, operation: Any) -> None:
    before = full.state.keys.revision
    assert full.one(operation) == REFUSAL
    assert full.state.keys.revision == before
    assert len(full.state.leases) == 1


@pytest.mark.parametrize(
    "operation",
    [
        A_RANGE,
        A_DELETE,
        schema.txn([], [A_DELETE], [schema.txn([], [A_RANGE])]),
        Compact(2, False),
        SharedLeaseGrant(8, 30),
        ExtendedPut(b"k", b"", 7, Flag.EXEMPT, 0),
        schema.txn([], [Add(b"n", 1, Flag.EXEMPT)]),
        Claim(b"q", 1, 0, None),
        Cancel(b"q", b"0" * 20),
        Hit(b"l/", b"n", 0, 1000, None, 10, 0),
        Hit(b"l/", b"n", 1, 1000, None, 10, Flag.EXEMPT),
        Settle(b"q", ready_key(b"0" * 20, 0), 0, 0, Ending.DEAD, 0, b"a note"),
        LeaseKeepAlive(7),
        LeaseRevoke(7),
        ListLeases(),
        ListAlarms(),
        SessionOpen(2),
        SessionClose(1),
    ],
)
def test_the_nospace_alarm_allows_operations_other_than_puts_and_lease_grants(
    full: Machine, operation: Any
) -> None:
    assert full.one(operation)[0] == Code.OK


def test_alarms_are_listed_and_kept_after_a_reload_of_the_state(full: Machine) -> None:
    full.lead(LeaderAlarm(Alarm.CORRUPT, True))
    full.reload()
    assert full.read(ListAlarms()) == (0, 2, (Alarm.NOSPACE, Alarm.CORRUPT), ())
    assert full.one(A_PUT) == CORRUPT
    full.lead(LeaderAlarm(Alarm.CORRUPT, False))
    assert full.read(ListAlarms()) == (0, 2, (Alarm.NOSPACE,), ())
    assert full.one(A_PUT) == REFUSAL


# The alarm CORRUPT, of the whole cluster


@pytest.fixture
def corrupt() -> Machine:
    machine = Machine()
    machine.run(schema.put(b"k", b"v"), LeaseGrant(7, 30), SessionOpen(1))
    machine.run(AlarmChange(Alarm.CORRUPT, True))
    return machine


@pytest.mark.parametrize(
    "operation",
    [
        A_PUT,
        A_DELETE,
        schema.txn([], [A_PUT]),
        schema.txn([], [A_RANGE]),
        Compact(2, False),
        LeaseGrant(8, 30),
        LeaseRevoke(7),
    ],
)
def test_a_corrupt_cluster_carries_out_no_write(corrupt: Machine, operation: Any) -> None:
    """As in etcd. A transaction that only reads is refused in the log, but not in a read
    request."""
    before = list(corrupt.state.meta_rows())
    assert corrupt.one(operation) == CORRUPT
    assert list(corrupt.state.meta_rows()) == before
    corrupt.run(AlarmChange(Alarm.CORRUPT, False))
    assert corrupt.one(operation)[0] == Code.OK


@pytest.mark.parametrize(
    "operation",
    [
        A_RANGE,
        LeaseKeepAlive(7),
        LeaseTimeToLive(7, True),
        ListLeases(),
        ListAlarms(),
        SessionOpen(2),
        SessionClose(1),
        Unquarantine(3),
    ],
)
def test_a_corrupt_cluster_allows_reads_lease_renewals_and_session_changes(
    corrupt: Machine, operation: Any
) -> None:
    assert corrupt.one(operation)[0] == Code.OK


def test_a_corrupt_cluster_still_answers_transactions_that_only_read(corrupt: Machine) -> None:
    assert corrupt.read(schema.txn([], [A_RANGE]))[0] == Code.OK


def test_no_lease_expires_and_nothing_is_compacted_in_a_corrupt_cluster(corrupt: Machine) -> None:
    corrupt.lead(LeaseExpire(7, SEEN), Compact(2, False))
    assert len(corrupt.state.leases) == 1
    assert corrupt.state.keys.compacted_revision == 0
    off = LeaderAlarm(Alarm.CORRUPT, False)
    corrupt.lead(off, LeaseExpire(7, SEEN), Compact(2, False))
    assert len(corrupt.state.leases) == 0
    assert corrupt.state.keys.compacted_revision == 2


def test_an_operation_that_an_alarm_allows_is_listed_here() -> None:
    """Fails for a new operation until it is listed here, or declares that it changes data and grows
    the store."""
    harmless = {
        Range, FilteredRange, Hash, ListLeases, LeaseTimeToLive, ListAlarms, LeaseKeepAlive,
        LeaseCheckpoint, SessionHeader, SessionOpen, SessionClose, UserHeader, TokenHeader,
        LeaderAlarm, AlarmChange, QuarantineChange, Unquarantine, ComputeDigest, LeaseStamp,
        NewTimeline, SessionTrim, *get_args(AuthOperation),
    }  # fmt: skip
    freeing_space = {DeleteRange, Compact, LeaseRevoke, LeaseExpire, LeaseEvict}
    freeing_space |= {Cancel, ExtendedCancel, Claim, Settle, SharedLeaseGrant, LeaseResume}
    kinds = {*get_args(StoreOperation), *get_args(InternalOperation)}
    during_alarm = allowed(dict.fromkeys(kinds, repr), Alarms([Alarm.CORRUPT]))
    assert {kind for kind in kinds if during_alarm[kind] is repr} == harmless
    # The others declare True, or a property that depends on their fields.
    never_growing = {kind for kind in kinds if kind.grows_store in (False, Operation.grows_store)}
    assert never_growing == harmless | freeing_space


# Quarantined replicas


def test_quarantines_are_stored_by_node_id_and_directory_id_and_kept_after_a_reload() -> None:
    machine = Machine()
    machine.lead(
        QuarantineChange(3, 33, True), QuarantineChange(2, 22, True), QuarantineChange(3, 34, True)
    )
    machine.reload()
    assert machine.state.alarms.quarantined == ((2, 22), (3, 33), (3, 34))
    assert machine.read(ListAlarms()) == (0, 1, (), ((2, 22), (3, 33), (3, 34)))
    machine.lead(QuarantineChange(3, 34, False), QuarantineChange(9, 9, False))
    assert machine.state.alarms.quarantined == ((2, 22), (3, 33))


def test_quarantines_accept_64_bit_node_ids_but_no_negative_ones() -> None:
    machine, largest = Machine(), (1 << 64) - 1
    machine.lead(QuarantineChange(largest, largest, True))
    machine.reload()
    assert machine.state.alarms.quarantined == ((largest, largest),)
    assert machine.one(Unquarantine(largest))[0] == Code.OK
    assert machine.state.alarms.quarantined == ()
    with pytest.raises(schema.MalformedRequest):
        schema.decode_request(schema.encode_request([Unquarantine(-1)]))


def test_puts_are_accepted_while_a_replica_is_quarantined() -> None:
    machine = Machine()
    machine.lead(QuarantineChange(3, 33, True))
    assert machine.one(A_PUT)[0] == Code.OK


def test_lifting_the_quarantine_of_a_node_covers_all_its_directories() -> None:
    machine = Machine()
    machine.lead(
        QuarantineChange(3, 33, True), QuarantineChange(3, 34, True), QuarantineChange(2, 22, True)
    )
    assert machine.one(Unquarantine(3)) == (Code.OK, 1)
    assert machine.state.alarms.quarantined == ((2, 22),)


def test_no_client_can_quarantine() -> None:
    with pytest.raises(schema.MalformedRequest):
        schema.decode_request(schema.encode_request([QuarantineChange(3, 33, True)]))


def test_an_unknown_alarm_is_an_error_and_not_ignored(full: Machine) -> None:  # I3
    with pytest.raises(EntryUnreadable, match="alarm of LeaderAlarm: invalid enum value 3"):
        full.lead(LeaderAlarm(3, True))
    assert full.one(AlarmChange(3, True))[0] == Code.INVALID_ARGUMENT
