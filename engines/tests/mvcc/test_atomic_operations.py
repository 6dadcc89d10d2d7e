"""Add and the extended put: their results, alone and in transactions."""

from typing import Any

import pytest
from msgspec import structs

from metastore.client import ops
from metastore.engines.tests.state_machine import SEEN, Machine
from metastore.engines.writing.validation import (
    KEY_TWICE,
    NO_SUCH_LEASE,
    NOT_A_NUMBER,
    NUMBER_TOO_LARGE,
    TOO_MANY_LEASES,
)
from metastore.transport.protocol import rules
from metastore.transport.protocol.operations import (
    LeaseExpire,
    SessionHeader,
    SessionOpen,
    SharedLeaseGrant,
)


@pytest.fixture
def machine() -> Machine:
    return Machine()


def record(machine: Machine, key: str | bytes) -> Any:
    return machine.read(ops.get(key))[2][0]


def test_add_begins_at_zero_and_keeps_the_lease(machine: Machine) -> None:
    assert machine.run(ops.add("n", 5), ops.add("n", -7)) == ((0, 2, 5), (0, 3, -2))
    machine.run(ops.put("limited", "10", ttl_s=60))
    lease = record(machine, "limited")[5]
    machine.run(ops.add("limited"))
    assert record(machine, "limited")[1::4] == (b"11", lease)


def test_a_repeated_request_of_a_session_is_applied_once(machine: Machine) -> None:
    machine.run(SessionOpen(1))
    request = (SessionHeader(1, 1, 1), ops.add("n"), ops.put_next("s/", ""), ops.enqueue("q", ""))
    first, keys = machine.run(*request), machine.keys()
    assert (machine.run(*request), machine.keys()) == (first, keys)


@pytest.mark.parametrize(
    ("operation", "refusal"),
    [
        (ops.add("text"), NOT_A_NUMBER),
        (ops.add("large"), NUMBER_TOO_LARGE),
        (ops.add("first"), KEY_TWICE),
        (ops.put("first", "", ttl_s=5), KEY_TWICE),
        (ops.put_next("s/", "", lease=9), NO_SUCH_LEASE),
    ],
)
def test_a_refused_operation_leaves_its_whole_transaction_without_effect(
    machine: Machine, operation: Any, refusal: Any
) -> None:
    machine.run(ops.put("text", "1_0"), ops.put("large", str(2**63 - 1)))
    assert machine.one(ops.txn([], [ops.put("first", "", ttl_s=9), operation])) == structs.astuple(
        refusal
    )
    assert (machine.keys(), len(machine.state.leases)) == ([b"large", b"text"], 0)


def test_the_keys_of_a_sequence_grow_and_replace_no_key(machine: Machine) -> None:
    first = machine.one(ops.put_next("s/", "a"))[3]
    machine.run(ops.delete(first), ops.put(b"s/%020d" % 50_000, "planted"))
    both = machine.one(ops.txn([], [ops.put_next("s/", "b"), ops.put_next("s/", "c")]))[3]
    assert first < both[0][3] < both[1][3]
    stored = machine.read(ops.range("s/", prefix=True))[2]
    assert [item[1] for item in stored] == [b"planted", b"b", b"c"]


def test_if_absent_stores_only_the_first_value(machine: Machine) -> None:
    assert machine.one(ops.put("k", "a", if_absent=True)) == (0, 2, None, b"k")
    found = machine.one(ops.put("k", "b", if_absent=True, prev_kv=True, ttl_s=5))
    assert (found, len(machine.state.leases)) == ((0, 2, (b"k", b"a", 2, 2, 1, 0), None), 0)


def test_a_key_with_a_ttl_ends_with_its_own_lease(machine: Machine) -> None:
    machine.run(ops.txn([], [ops.put("a", "", ttl_s=60), ops.put("b", "", ttl_s=1)]))
    assert [change.ttl_s for change in machine.state.leases.take_changes()] == [60, 2]
    machine.lead(LeaseExpire(record(machine, "b")[5], SEEN))
    assert machine.keys() == [b"a"]


@pytest.mark.parametrize("ending", [ops.put("k", ""), ops.delete("k")])
def test_the_own_lease_of_a_key_ends_when_the_key_no_longer_uses_it(
    machine: Machine, ending: Any
) -> None:
    machine.run(ops.lease_grant(60, 7), ops.put("k", "", lease=7))
    machine.run(*[ops.put("k", "", ttl_s=3600)] * 10)
    assert len(machine.state.leases) == 2
    machine.reload()
    machine.run(ending)
    assert machine.state.leases.ids() == [7]


def test_keys_with_a_ttl_leave_leases_for_locks(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rules, "LEASES_MAX", 1)
    assert machine.run(ops.put("a", "", ttl_s=5), ops.put("b", "", ttl_s=5))[1] == structs.astuple(
        TOO_MANY_LEASES
    )
    assert machine.one(SharedLeaseGrant(7, 10))[0] == 0


def test_the_leases_of_many_deleted_keys_with_a_ttl_end_over_several_entries(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(rules, "EMPTIED_AT_ONCE", 5)
    machine, restarted = Machine(), Machine()
    for one in (machine, restarted):
        one.run(*(ops.put(f"k{number}", "", ttl_s=60) for number in range(20)))
        one.run(ops.delete("k", prefix=True))
    restarted.reload()
    for _ in range(3):
        assert restarted.state.leases.ids() == machine.state.leases.ids() != []
        for one in (machine, restarted):
            one.apply(b"")
    assert len(restarted.state.leases) == len(machine.state.leases) == 0
