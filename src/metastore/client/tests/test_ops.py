"""Operations, comparisons and their results, as they are on the wire."""

from types import SimpleNamespace
from typing import Any

import msgpack
import pytest

from metastore import (
    InvalidRequest,
    KeyValue,
    create_revision,
    lease_of,
    mod_revision,
    ops,
    value,
    version,
)
from metastore.client.results import (
    AlarmList,
    DeleteResult,
    ErrorResult,
    HashResult,
    KeepAlive,
    LeaseGrant,
    LeaseList,
    PutResult,
    RangeResult,
    RevisionResult,
    TimeToLive,
    TxnResult,
    decode_result,
)
from metastore.transport.protocol import schema
from metastore.transport.protocol.operations import (
    Compare,
    CompareResult,
    CompareTarget,
    FilteredRange,
    Flag,
    Put,
    Range,
    SortOrder,
    SortTarget,
)

KV = (b"a", b"1", 2, 3, 2, 0)


@pytest.mark.parametrize(
    ("comparison", "wire"),
    [
        (value("k") == "x", (CompareResult.EQUAL, CompareTarget.VALUE, b"k", b"", b"x")),
        (value("k", "l") != b"x", (CompareResult.NOT_EQUAL, CompareTarget.VALUE, b"k", b"l", b"x")),
        (version("k") > 0, (CompareResult.GREATER, CompareTarget.VERSION, b"k", b"", 0)),
        (create_revision("k") < 9, (CompareResult.LESS, CompareTarget.CREATE, b"k", b"", 9)),
        (mod_revision("k") == 9, (CompareResult.EQUAL, CompareTarget.MOD, b"k", b"", 9)),
        (version("k") >= 9, (CompareResult.GREATER, CompareTarget.VERSION, b"k", b"", 8)),
        (mod_revision("k") <= 9, (CompareResult.LESS, CompareTarget.MOD, b"k", b"", 10)),
        (
            lease_of("k") >= SimpleNamespace(id=9),  # a Lease
            (CompareResult.GREATER, CompareTarget.LEASE, b"k", b"", 8),
        ),
        (lease_of("k") == 9, (CompareResult.EQUAL, CompareTarget.LEASE, b"k", b"", 9)),
    ],
)
def test_a_python_comparison_is_encoded_as_a_transaction_condition(
    comparison: Any, wire: Any
) -> None:
    assert comparison.wire == Compare(*wire)
    schema.decode_request(schema.encode_request([ops.txn(comparison)]))


def test_a_comparison_cannot_be_used_as_a_boolean() -> None:
    with pytest.raises(TypeError, match="no truth value"):
        bool(value("k") == b"x")


@pytest.mark.parametrize(
    "make",
    [
        lambda: value("k") == 1,
        lambda: version("k") == b"1",
        lambda: value("k") >= "a",
        lambda: version("k") <= "1",
    ],
)
def test_a_comparison_with_an_operand_of_the_wrong_type_is_refused(make: Any) -> None:
    with pytest.raises(InvalidRequest, match="compared with"):
        make()


def test_a_range_uses_the_filtered_operation_only_if_filter_options_are_given() -> None:
    plain = ops.range("a", "b", limit=3, revision=4, keys_only=True, no_count=True)
    assert plain == Range(b"a", b"b", 3, 4, Flag.KEYS_ONLY | Flag.NO_COUNT)
    assert ops.range(
        "a", sort_order="descend", sort_target="mod", max_mod_revision=7
    ) == FilteredRange(b"a", b"", 0, 0, 0, SortOrder.DESCEND, SortTarget.MOD, 0, 7, 0, 0)


def test_a_put_accepts_a_lease_or_a_lease_id_and_all_flags() -> None:
    class WithId:
        id = 9

    flags = Flag.PREV_KV | Flag.IGNORE_VALUE | Flag.IGNORE_LEASE
    put = ops.put("a", prev_kv=True, ignore_value=True, ignore_lease=True)
    assert put == Put(b"a", b"", 0, flags)
    assert ops.put("a", "1", lease=WithId()) == ops.put("a", "1", lease=9)
    assert ops.put("a", "1", lease=9).lease == 9


def decoded(operation: Any, array: Any) -> Any:
    (result,) = schema.decode_results([operation], msgpack.packb([array]))
    return decode_result(operation, result)


@pytest.mark.parametrize(
    ("operation", "result", "expected"),
    [
        (ops.put("a", ""), [0, 3, KV], PutResult(3, KeyValue(*KV), b"a")),
        (ops.delete("a"), [0, 3, 1, []], DeleteResult(3, 1, ())),
        (ops.get("a"), [0, 3, [KV], False, 1], RangeResult(3, (KeyValue(*KV),), False, 1)),
        (ops.compact(2), [0, 3], RevisionResult(3)),
        (ops.lease_grant(9), [0, 3, 5, 9], LeaseGrant(3, 5, 9)),
        (ops.lease_revoke(5), [0, 3], RevisionResult(3)),
        (ops.lease_keep_alive(5), [0, 3, 9], KeepAlive(3, 9)),
        (
            ops.lease_time_to_live(5, keys=True),
            [0, 3, 8, 9, (b"a",)],
            TimeToLive(3, 8, 9, (b"a",)),
        ),
        (ops.leases(), [0, 3, (5,)], LeaseList(3, (5,))),
        (ops.hash(), [0, 3, 77, -1, 3], HashResult(3, 77, -1, 3)),
        (ops.alarms(), [0, 3, (1,), ()], AlarmList(3, (1,))),
        (ops.get("a"), [3, "LATER"], ErrorResult(3, "LATER", "LATER")),
        (ops.get("a"), [3, "LATER", "no", [], "more"], ErrorResult(3, "no", "LATER")),
    ],
)
def test_every_operation_result_is_decoded_to_its_type(
    operation: Any, result: Any, expected: Any
) -> None:
    assert decoded(operation, result) == expected
    schema.decode_request(schema.encode_request([operation]))


@pytest.mark.parametrize("succeeded", [True, False])
def test_a_transactions_results_are_those_of_the_branch_taken(succeeded: bool) -> None:
    nested = ops.txn(version("b") == 0, [ops.put("b", "")], [])
    operation = ops.txn(version("a") == 0, [nested], [ops.get("a")])
    inner = [[0, 3, True, [[0, 3, None]]]] if succeeded else [[0, 3, [KV], False, 1]]
    result = decoded(operation, [0, 3, succeeded, inner])
    expected: Any = (TxnResult(3, True, (PutResult(3, None, b"b"),)),)
    if not succeeded:
        expected = (RangeResult(3, (KeyValue(*KV),), False, 1),)
    assert result == TxnResult(3, succeeded, expected)
    assert bool(result) is succeeded
