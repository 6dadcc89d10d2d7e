"""Transactions as in etcd 3.5: first the branch is chosen, then all steps are checked, then
everything is written at once.
"""

import pytest

from metastore.engines.mvcc.key_space import KeySpace
from metastore.engines.records import at_once
from metastore.engines.tests.key_spaces import (
    LEASE,
    content,
    empty_keys,
)
from metastore.transport.protocol.failures import Failure, Reason
from metastore.transport.protocol.operations import Compact, CompareResult, CompareTarget, Operation
from metastore.transport.protocol.results import DeleteOk, PutOk, RangeOk, TxnOk
from metastore.transport.protocol.schema import compare, delete_range, put, range_, txn

EQUAL, GREATER, LESS, NOT_EQUAL = CompareResult
VERSION, CREATE, MOD, VALUE, LEASE_OF = CompareTarget
RESULTS = list(CompareResult)


@pytest.fixture
def keys() -> KeySpace:
    """a = 1 (version 2, created at revision 2, changed at 3, attached to LEASE) and b = 2 (version
    1, revision 4).
    """
    keys: KeySpace = empty_keys()
    keys.put(put(b"a", b"0"))
    keys.put(put(b"a", b"1", lease=LEASE))
    keys.put(put(b"b", b"2"))
    return keys


def holds(keys: KeySpace, *compares: object) -> bool:
    operation = txn(compares)  # type: ignore[arg-type]
    result = at_once(keys.txn(operation))
    assert (result.revision, result.results) == (keys.revision, [])
    return bool(result.succeeded)


# Comparisons


@pytest.mark.parametrize(
    ("target", "operand"),
    [(VERSION, 2), (CREATE, 2), (MOD, 3), (VALUE, b"1"), (LEASE_OF, LEASE)],
)
def test_each_target_compares_with_each_operator(
    keys: KeySpace, target: int, operand: int | bytes
) -> None:
    less = operand - 1 if isinstance(operand, int) else b"0"
    more = operand + 1 if isinstance(operand, int) else b"10"
    for other, expected in (
        (operand, {EQUAL}),
        (less, {GREATER, NOT_EQUAL}),
        (more, {LESS, NOT_EQUAL}),
    ):
        found = {r for r in RESULTS if holds(keys, compare(target, r, b"a", other))}
        assert found == expected


def test_every_comparison_with_the_value_of_a_missing_key_fails(keys: KeySpace) -> None:
    for result in RESULTS:
        for operand in (b"", b"x"):
            assert not holds(keys, compare(VALUE, result, b"missing", operand))


def test_version_revisions_and_lease_of_a_missing_key_compare_as_zero(keys: KeySpace) -> None:
    for target in (VERSION, CREATE, MOD, LEASE_OF):
        assert holds(keys, compare(target, EQUAL, b"missing", 0))
        assert holds(keys, compare(target, LESS, b"missing", 1))
        assert not holds(keys, compare(target, GREATER, b"missing", 0))


def test_a_comparison_of_a_range_succeeds_only_if_all_its_keys_match(keys: KeySpace) -> None:
    assert holds(keys, compare(CREATE, GREATER, b"a", 0, b"z"))
    assert not holds(keys, compare(VERSION, EQUAL, b"a", 1, b"z"))
    assert holds(keys, compare(VERSION, EQUAL, b"b", 1, b"\x00"))
    assert not holds(keys, compare(VALUE, EQUAL, b"a", b"1", b"\x00"))


def test_an_empty_range_compares_as_a_missing_key(keys: KeySpace) -> None:
    for start, end in ((b"x", b"z"), (b"z", b"a")):
        assert holds(keys, compare(VERSION, EQUAL, start, 0, end))
        assert not holds(keys, compare(VALUE, NOT_EQUAL, start, b"q", end))


def test_a_transaction_succeeds_if_all_comparisons_hold_or_if_there_are_none(
    keys: KeySpace,
) -> None:
    yes, no = compare(VERSION, EQUAL, b"a", 2), compare(VERSION, EQUAL, b"a", 1)
    assert holds(keys)
    assert holds(keys, yes, yes)
    assert not holds(keys, yes, no)


# Execution


def test_a_transaction_returns_the_results_of_the_chosen_branch_in_order(keys: KeySpace) -> None:
    no = compare(VERSION, EQUAL, b"a", 1)
    failure = [put(b"c", b"3", prev_kv=True), range_(b"c"), delete_range(b"b")]
    assert at_once(keys.txn(txn([no], [put(b"x", b"")], failure))) == TxnOk(
        5,
        False,
        [
            PutOk(5, None),
            RangeOk(5, [(b"c", b"3", 5, 5, 1, 0)], False, 1),
            DeleteOk(5, 1, []),
        ],
    )
    assert content(keys) == {b"a": b"1", b"c": b"3"}


def test_each_result_contains_the_revision_at_the_time_of_its_operation(keys: KeySpace) -> None:
    steps = [range_(b"a"), delete_range(b"x"), put(b"c", b""), delete_range(b"x"), range_(b"a")]
    results = at_once(keys.txn(txn((), steps))).results
    assert [result.revision for result in results] == [4, 4, 5, 5, 5]


def test_a_transaction_creates_one_revision_for_all_writes_and_none_without_writes(
    keys: KeySpace,
) -> None:
    nested = txn((), [put(b"d", b"")])
    assert (
        at_once(keys.txn(txn((), [put(b"c", b""), nested, delete_range(b"a", b"c")]))).revision == 5
    )
    assert [record[0] for record in keys.records.changes(5, 5)] == [b"c", b"d", b"a", b"b"]
    for nothing in ([], [range_(b"a")], [delete_range(b"x")], [txn((), [])]):
        assert at_once(keys.txn(txn((), nothing))).revision == 5
    assert keys.revision == 5


def test_a_read_of_an_older_revision_does_not_see_the_transaction(keys: KeySpace) -> None:
    steps = [put(b"a", b"new"), range_(b"a", revision=4), range_(b"a")]
    _, before, after = at_once(keys.txn(txn((), steps))).results
    assert [before.rows[0][1], after.rows[0][1]] == [b"1", b"new"]


def test_a_nested_transaction_has_no_revision_of_its_own(keys: KeySpace) -> None:
    nested = txn([compare(VERSION, EQUAL, b"a", 7)], (), [put(b"c", b"")])
    assert at_once(keys.txn(txn((), [nested]))) == TxnOk(
        5,
        True,
        [TxnOk(0, False, [PutOk(5, None)])],
    )


def test_nested_comparisons_use_the_state_before_the_transaction(keys: KeySpace) -> None:
    is_there = compare(VERSION, GREATER, b"c", 0)
    nested = txn([is_there], [put(b"yes", b"")], [put(b"no", b"")])
    at_once(keys.txn(txn((), [put(b"c", b""), nested])))
    assert b"no" in content(keys)


# Refusals that depend on the state: before any step is executed, and only on the chosen branch


def refused(keys: KeySpace, operation: Operation) -> object:
    before = keys.revision, content(keys)
    result = at_once(keys.txn(operation))
    assert (keys.revision, content(keys)) == before
    return result


BAD_STEPS = [
    (put(b"c", b"", lease=9), Reason.LEASE_NOT_FOUND.failure),
    (put(b"c", b"", ignore_value=True), Reason.KEY_NOT_FOUND.failure),
    (put(b"c", b"", ignore_lease=True), Reason.KEY_NOT_FOUND.failure),
    (put(b"c", b"", lease=9, ignore_value=True), Reason.KEY_NOT_FOUND.failure),
    (range_(b"a", revision=5), Reason.FUTURE_REVISION.failure),
    (range_(b"a", revision=2), Reason.COMPACTED.failure),
    (range_(b"a", revision=-1), Reason.COMPACTED.failure),
]


@pytest.mark.parametrize(("step", "error"), BAD_STEPS)
def test_an_invalid_operation_in_the_chosen_branch_refuses_the_transaction(
    keys: KeySpace, step: Operation, error: object
) -> None:
    keys.compact(Compact(3, False))
    assert refused(keys, txn((), [put(b"first", b""), step])) == error
    assert refused(keys, txn((), [put(b"first", b""), txn((), [step])])) == error
    assert isinstance(at_once(keys.txn(txn((), [put(b"first", b"")], [step]))), TxnOk)


def test_puts_are_checked_before_ranges(keys: KeySpace) -> None:
    steps = [range_(b"a", revision=99), put(b"c", b"", lease=9)]
    assert refused(keys, txn((), steps)) == Reason.LEASE_NOT_FOUND.failure


# Refusals that do not depend on the state: on either branch


@pytest.mark.parametrize(
    ("step", "failure"),
    [
        (put(b"", b""), Reason.KEY_NOT_PROVIDED.failure),
        (delete_range(b"", b"z"), Reason.KEY_NOT_PROVIDED.failure),
        (range_(b""), Reason.KEY_NOT_PROVIDED.failure),
        (put(b"a", b"v", ignore_value=True), Reason.VALUE_PROVIDED.failure),
        (put(b"a", b"v", lease=LEASE, ignore_lease=True), Reason.LEASE_PROVIDED.failure),
        (txn([compare(VERSION, EQUAL, b"", 0)]), Reason.KEY_NOT_PROVIDED.failure),
    ],
)
def test_a_malformed_operation_in_any_branch_refuses_the_transaction(
    keys: KeySpace, step: Operation, failure: Failure
) -> None:
    twice = [put(b"x", b""), put(b"x", b"")]
    for operation in (txn((), [step]), txn((), [], [txn((), [step])]), txn((), twice, [step])):
        assert refused(keys, operation) == failure


def test_an_empty_key_cannot_be_compared(keys: KeySpace) -> None:
    empty = compare(VERSION, EQUAL, b"", 0, b"\x00")
    assert refused(keys, txn([empty])) == Reason.KEY_NOT_PROVIDED.failure


def puts(count: int, prefix: bytes = b"k") -> list[Operation]:
    return [put(b"%s%d" % (prefix, place), b"") for place in range(count)]


def test_a_transaction_of_any_size_is_applied(keys: KeySpace) -> None:
    """The limit is a setting of the leader, and replicas with another value must not differ."""
    assert isinstance(at_once(keys.txn(txn((), puts(1000)))), TxnOk)


A, DELETE_A, DELETE_ALL = put(b"a", b""), delete_range(b"a"), delete_range(b"\x00", b"\x00")


@pytest.mark.parametrize(
    "steps",
    [
        [A, A],
        [A, DELETE_A],
        [A, A, delete_range(b"x")],
        [DELETE_A, A],
        [A, delete_range(b"0", b"b")],
        [DELETE_ALL, A],
        [A, txn((), [A])],
        [txn((), [A]), txn((), (), [A])],
        [DELETE_A, txn((), [A])],
        [txn((), [DELETE_A]), A],
        [txn((), [A]), txn((), [DELETE_A])],
        [txn((), [txn((), [], [A])]), put(b"b", b""), DELETE_A],
        [txn((), [A, A])],
        [delete_range(b"0", b"z"), delete_range(b"b", b"c"), A],
    ],
)
def test_no_key_is_written_twice_on_a_branch(keys: KeySpace, steps: list[Operation]) -> None:
    assert refused(keys, txn((), steps)) == Reason.DUPLICATE_KEY.failure
    assert refused(keys, txn((), (), steps)) == Reason.DUPLICATE_KEY.failure


@pytest.mark.parametrize(
    "steps",
    [
        [DELETE_A, DELETE_A],
        [txn((), [A], [A])],
        [txn((), [A], [DELETE_A])],
        [A, delete_range(b"b", b"c"), delete_range(b"0", b"a")],
        [A, delete_range(b"a\x00", b"\x00")],
        [A, delete_range(b"b", b"0")],
        [txn((), [DELETE_ALL], [A]), range_(b"a")],
        [A, put(b"a\x00", b""), delete_range(b"b")],
    ],
)
def test_a_transaction_that_cannot_write_a_key_twice_is_accepted(
    keys: KeySpace, steps: list[Operation]
) -> None:
    assert isinstance(at_once(keys.txn(txn((), steps))), TxnOk)
