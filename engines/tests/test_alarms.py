"""The alarms NOSPACE and CORRUPT, the operations that they refuse, and quarantined replicas."""

from typing import Any

import pytest

from metastore.engines.alarms import Alarms, allowed
from metastore.engines.contract import EntryUnreadable
from metastore.engines.tests.state_machine import SEEN, Machine
from metastore.transport.protocol import schema
from metastore.transport.protocol.schema import Alarm, Code, Flag, Op

REFUSAL = (Code.RESOURCE_EXHAUSTED, schema.NO_SPACE)
CORRUPT = (Code.DATA_LOSS, "etcdserver: corrupt cluster")
A_PUT = schema.put(b"new", b"")
A_RANGE = schema.range_(b"k")
A_DELETE = schema.delete_range(b"k")


@pytest.fixture
def full() -> Machine:
    machine = Machine()
    machine.run(schema.put(b"k", b"v"), (Op.LEASE_GRANT, 7, 30), (Op.SESSION_OPEN, 1))
    machine.lead((Op.ALARM, Alarm.NOSPACE, True))
    return machine


@pytest.mark.parametrize(
    "operation",
    [
        A_PUT,
        (Op.LEASE_GRANT, 8, 30),
        (Op.EXTENDED_PUT, b"k", b"", 0, 0, 5),
        schema.txn([], [(Op.ADD, b"n", 1, 0)]),
        schema.txn([], [A_PUT]),
        schema.txn([], [], [A_PUT]),
        schema.txn([], [schema.txn([], [A_RANGE], [A_DELETE, A_PUT])]),
    ],
)
def test_the_nospace_alarm_refuses_puts_and_lease_grants(full: Machine, operation: Any) -> None:
    before = full.state.keys.revision
    assert full.one(*operation) == REFUSAL
    assert full.state.keys.revision == before
    assert len(full.state.leases) == 1


@pytest.mark.parametrize(
    "operation",
    [
        A_RANGE,
        A_DELETE,
        schema.txn([], [A_DELETE], [schema.txn([], [A_RANGE])]),
        (Op.COMPACT, 2, False),
        (Op.SHARED_LEASE_GRANT, 8, 30),
        (Op.EXTENDED_PUT, b"k", b"", 7, Flag.RESERVE, 0),
        schema.txn([], [(Op.ADD, b"n", 1, Flag.RESERVE), schema.claim(b"k", b"taken/")]),
        (Op.LEASE_KEEP_ALIVE, 7),
        (Op.LEASE_REVOKE, 7),
        (Op.LEASES,),
        (Op.ALARMS,),
        (Op.SESSION_OPEN, 2),
        (Op.SESSION_CLOSE, 1),
    ],
)
def test_the_nospace_alarm_allows_operations_other_than_puts_and_lease_grants(
    full: Machine, operation: Any
) -> None:
    assert full.one(*operation)[0] == Code.OK


def test_alarms_are_listed_and_kept_after_a_reload_of_the_state(full: Machine) -> None:
    full.lead((Op.ALARM, Alarm.CORRUPT, True))
    full.reload()
    assert full.read(Op.ALARMS) == (0, 2, (Alarm.NOSPACE, Alarm.CORRUPT), ())
    assert full.one(*A_PUT) == CORRUPT
    full.lead((Op.ALARM, Alarm.CORRUPT, False))
    assert full.read(Op.ALARMS) == (0, 2, (Alarm.NOSPACE,), ())
    assert full.one(*A_PUT) == REFUSAL


# The alarm CORRUPT, of the whole cluster


@pytest.fixture
def corrupt() -> Machine:
    machine = Machine()
    machine.run(schema.put(b"k", b"v"), (Op.LEASE_GRANT, 7, 30), (Op.SESSION_OPEN, 1))
    machine.run((Op.ALARM_CHANGE, Alarm.CORRUPT, True))
    return machine


@pytest.mark.parametrize(
    "operation",
    [
        A_PUT,
        A_DELETE,
        schema.txn([], [A_PUT]),
        schema.txn([], [A_RANGE]),
        (Op.COMPACT, 2, False),
        (Op.LEASE_GRANT, 8, 30),
        (Op.LEASE_REVOKE, 7),
    ],
)
def test_a_corrupt_cluster_carries_out_no_write(corrupt: Machine, operation: Any) -> None:
    """As in etcd. A transaction that only reads is refused in the log, but not in a read
    request."""
    before = list(corrupt.state.meta_rows())
    assert corrupt.one(*operation) == CORRUPT
    assert list(corrupt.state.meta_rows()) == before
    corrupt.run((Op.ALARM_CHANGE, Alarm.CORRUPT, False))
    assert corrupt.one(*operation)[0] == Code.OK


@pytest.mark.parametrize(
    "operation",
    [
        A_RANGE,
        (Op.LEASE_KEEP_ALIVE, 7),
        (Op.LEASE_TIME_TO_LIVE, 7, True),
        (Op.LEASES,),
        (Op.ALARMS,),
        (Op.SESSION_OPEN, 2),
        (Op.SESSION_CLOSE, 1),
        (Op.UNQUARANTINE, 3),
    ],
)
def test_a_corrupt_cluster_allows_reads_lease_renewals_and_session_changes(
    corrupt: Machine, operation: Any
) -> None:
    assert corrupt.one(*operation)[0] == Code.OK


def test_a_corrupt_cluster_still_answers_transactions_that_only_read(corrupt: Machine) -> None:
    assert corrupt.read(*schema.txn([], [A_RANGE]))[0] == Code.OK


def test_no_lease_expires_and_nothing_is_compacted_in_a_corrupt_cluster(corrupt: Machine) -> None:
    corrupt.lead((Op.LEASE_EXPIRE, 7, SEEN), (Op.COMPACT, 2, False))
    assert len(corrupt.state.leases) == 1
    assert corrupt.state.keys.compacted_revision == 0
    off = (Op.ALARM, Alarm.CORRUPT, False)
    corrupt.lead(off, (Op.LEASE_EXPIRE, 7, SEEN), (Op.COMPACT, 2, False))
    assert len(corrupt.state.leases) == 0
    assert corrupt.state.keys.compacted_revision == 2


def test_an_operation_that_an_alarm_allows_is_listed_here() -> None:
    """Fails for a new operation until it is listed either here or in engines/alarms.py."""
    harmless = {
        Op.RANGE, Op.FILTERED_RANGE, Op.HASH, Op.LEASES, Op.LEASE_TIME_TO_LIVE, Op.ALARMS,
        Op.LEASE_KEEP_ALIVE, Op.LEASE_CHECKPOINT, Op.SESSION, Op.SESSION_OPEN, Op.SESSION_CLOSE,
        Op.AS, Op.AUTH, Op.ALARM, Op.ALARM_CHANGE, Op.QUARANTINE, Op.UNQUARANTINE, Op.CHECK,
        Op.AS_TOKEN, Op.LEASE_STAMP, Op.NEW_HISTORY,
    }  # fmt: skip
    freeing_space = {Op.DELETE_RANGE, Op.COMPACT, Op.LEASE_REVOKE, Op.LEASE_EXPIRE}
    freeing_space |= {Op.CLAIM, Op.SHARED_LEASE_GRANT, Op.LEASE_RESUME}
    table = dict.fromkeys(map(int, Op), repr)
    for alarm, expected in ((Alarm.CORRUPT, harmless), (Alarm.NOSPACE, harmless | freeing_space)):
        during_alarm = allowed(table, Alarms([alarm]))
        assert {op for op in Op if during_alarm[op] is repr} == expected


# Quarantined replicas


def test_quarantines_are_stored_by_node_id_and_directory_id_and_kept_after_a_reload() -> None:
    machine = Machine()
    machine.lead(
        (Op.QUARANTINE, 3, 33, True), (Op.QUARANTINE, 2, 22, True), (Op.QUARANTINE, 3, 34, True)
    )
    machine.reload()
    assert machine.state.alarms.quarantined == ((2, 22), (3, 33), (3, 34))
    assert machine.read(Op.ALARMS) == (0, 1, (), ((2, 22), (3, 33), (3, 34)))
    machine.lead((Op.QUARANTINE, 3, 34, False), (Op.QUARANTINE, 9, 9, False))
    assert machine.state.alarms.quarantined == ((2, 22), (3, 33))


def test_quarantines_accept_64_bit_node_ids_but_no_negative_ones() -> None:
    machine, largest = Machine(), (1 << 64) - 1
    machine.lead((Op.QUARANTINE, largest, largest, True))
    machine.reload()
    assert machine.state.alarms.quarantined == ((largest, largest),)
    assert machine.one(Op.UNQUARANTINE, largest)[0] == Code.OK
    assert machine.state.alarms.quarantined == ()
    with pytest.raises(schema.MalformedRequest):
        schema.decode_request(schema.encode_request([(Op.UNQUARANTINE, -1)]))


def test_puts_are_accepted_while_a_replica_is_quarantined() -> None:
    machine = Machine()
    machine.lead((Op.QUARANTINE, 3, 33, True))
    assert machine.one(*A_PUT)[0] == Code.OK


def test_lifting_the_quarantine_of_a_node_covers_all_its_directories() -> None:
    machine = Machine()
    machine.lead(
        (Op.QUARANTINE, 3, 33, True), (Op.QUARANTINE, 3, 34, True), (Op.QUARANTINE, 2, 22, True)
    )
    assert machine.one(Op.UNQUARANTINE, 3) == (Code.OK, 1)
    assert machine.state.alarms.quarantined == ((2, 22),)


def test_no_client_can_quarantine() -> None:
    with pytest.raises(schema.MalformedRequest):
        schema.decode_request(schema.encode_request([(Op.QUARANTINE, 3, 33, True)]))


def test_an_unknown_alarm_is_an_error_and_not_ignored(full: Machine) -> None:  # I3
    with pytest.raises(EntryUnreadable, match="unknown alarm 3"):
        full.lead((Op.ALARM, 3, True))
    assert full.one(Op.ALARM_CHANGE, 3, True)[0] == Code.INVALID_ARGUMENT
