"""Tests the encoding and the validation of operations."""

import gc
import re
import tracemalloc
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import get_args
from unittest.mock import Mock

import msgpack
import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgpack import StackError

from metastore.transport.protocol import schema
from metastore.transport.protocol.auth_ops import (
    AuthDisable,
    AuthEnable,
    AuthOperation,
    AuthStatus,
    CredentialsGet,
    ListRoles,
    ListTokens,
    ListUsers,
    PermissionCheck,
    RoleAdd,
    RoleDelete,
    RoleGet,
    RoleGrant,
    RoleRevoke,
    TokenAdd,
    TokenGet,
    TokenHeader,
    TokenRevoke,
    UserAdd,
    UserChangePassword,
    UserDelete,
    UserGet,
    UserGrant,
    UserHeader,
    UserRevoke,
)
from metastore.transport.protocol.member_ops import MemberOperation
from metastore.transport.protocol.operations import (
    Flag,
    InternalOperation,
    LeaseExpire,
    Operation,
    Put,
    SessionHeader,
    is_read_only,
)
from metastore.transport.protocol.results import Failure, PutOk, RangeOk, StoreOk, TxnOk
from metastore.transport.protocol.rules import NESTING_MAX, OPERATIONS_MAX
from metastore.transport.protocol.schema import (
    MalformedRequest,
    MalformedResults,
    StoreOperation,
    code_of,
    compare,
    decode_batch,
    decode_client_request,
    decode_internal_or_none,
    decode_request,
    decode_results,
    delete_range,
    encode_batch,
    encode_internal,
    encode_request,
    encode_results,
    filtered_range,
    put,
    range_,
    txn,
)

REQUEST = [
    put(b"k", b"v", lease=7, prev_kv=True),
    delete_range(b"a", b"b", prev_kv=True),
    range_(b"k", limit=3),
    filtered_range(range_(b"a", b"b"), sort_order=2, sort_target=4, min_mod_revision=3),
    txn([compare(3, 1, b"k", b"v")], [put(b"k", b"w")], [txn([], [range_(b"k")])]),
]
HEADERS = [SessionHeader(5, 1, 1), UserHeader("user", 3, 0)]


def range_with(key: bytes) -> list[object]:
    """A FilteredRange without its sort order and what follows."""
    return [4, key, b"", 0, 0, 0]


def nested(depth: int) -> Operation:
    return txn([], [nested(depth - 1)] if depth else [])


def test_an_encoded_request_decodes_to_the_same_operations() -> None:
    for request in (REQUEST, [*HEADERS, *REQUEST], [HEADERS[1], REQUEST[0]]):
        assert list(decode_request(encode_request(request))) == request


@pytest.mark.parametrize(
    ("content", "sentence"),
    [
        ([], "no operations"),
        ({b"a": 1}, "not an array"),
        (7, "not an array"),
        ([7], "starts with its code"),
        ([[]], "starts with its code"),
        ([b"\x01abc"], "starts with its code"),
        ([[True, b"k", b"v", False]], "starts with its code"),
        ([[[1], b"k", b"v", False]], "starts with its code"),
        ([[{}, b"k", b"v", False]], "starts with its code"),
        ([[99, b"k"]], "unknown operation 99"),
        ([[1, b"k", b"v"]], "Put takes 4 fields"),
        ([[1, b"k", b"v", 0, 0, 0]], "Put takes 4 fields"),
        ([[1, "k", b"v", 0, 0]], "key of Put: expected bytes, got str"),
        ([[1, b"k", b"v", False, 0]], "lease of Put: expected int, got bool"),
        ([[3, b"k", b"", 0, True, 0]], "revision of Range: expected int, got bool"),
        ([put(b"k", b"v"), [1, None, b"v", 0, 0]], "key of Put: expected bytes, got (None|null)"),
        ([[6, 1 << 63, False]], "expected int <= 9223372036854775807"),
        ([put(b"k", b"v", lease=(1 << 64) - 1)], "lease of Put: expected int <="),
        ([range_(b"k", limit=(1 << 64) - 1)], "limit of Range: expected int <="),
        ([Put(b"k", b"v", 0, 1024)], "flags of Put"),
        ([Put(b"k", b"v", 0, -1)], "flags of Put"),
        ([[1, msgspec.msgpack.Ext(1, b"k"), b"v", 0, 0]], "got ext"),
        ([[1, b"k", b"v", 0.0, 0]], "lease of Put: expected int, got float"),
        ([txn([], [[1, b"k", b"v", 0, 0, 0]])], "Put takes 4 fields"),
        ([txn([[0, 0, b"k", b"", 1, 0]])], "compares of Txn: expected array of at most length 5"),
        ([[5, [], [], [], []]], "Txn takes 3 fields"),
        ([put(b"k", b"v")] * (OPERATIONS_MAX + 2), f"limit is {OPERATIONS_MAX}"),
        ([[1, "aw==", b"v", 0, 0]], "expected bytes, got str"),
        ([TokenHeader("ü" * 40), put(b"k", b"v")], "key of TokenHeader"),
        ([txn([], [], [[99, b"k"]])], "unknown operation 99"),
        ([[32, 5, 1]], "unknown operation 32"),
        ([put(b"k", b"v"), [13, 1, 1, 1]], "must come first"),
        ([[13, 1, 1, 1]], "followed by operations"),
        ([put(b"k", b"v"), [17, "u", 1, 0], put(b"k", b"v")], "user header must"),
        ([[17, "u", 1, 0]], "user header must"),
        ([[13, 1, 1, 1], [17, "u", 1, 0]], "user header must"),
        ([[17, "u", 1, 0], [17, "u", 1, 0], put(b"k", b"v")], "user header must"),
        (
            [[13, 1, 1, 1], *[[17, "u", 1, 0]] * 2, put(b"k", b"v")],
            "user header must",
        ),
        ([[17, "u", 1, 0], [13, 1, 1, 1], put(b"k", b"v")], "must come first"),
        ([[99, "u", 1], put(b"k", b"v")], "unknown operation 99"),
        ([7, put(b"k", b"v")], "starts with its code"),
        ([[17, b"u", 1, 0], put(b"k", b"v")], "expected str, got bytes"),
        ([[17, "u", 1 << 63, 0], put(b"k", b"v")], "expected int <= 9223372036854775807"),
        ([[17, "u" * 1025, 1, 0], put(b"k", b"v")], "expected str of length <= 1024"),
        ([txn([], [[17, "u", 1, 0]])], "UserHeader cannot be part"),
        ([txn([], [AuthStatus()])], "AuthStatus cannot be part"),
        ([[*range_with(b"k"), 3, 0, 0, 0, 0, 0]], "sort_order of FilteredRange"),
        ([[*range_with(b"k"), 0, 5, 0, 0, 0, 0]], "sort_target of FilteredRange"),
        ([txn([[0, 0, b"k", b""]])], "compares of Txn: expected array of at least length 5"),
        ([txn([[0, 0, b"k", b"", b"v"]])], "compared with bytes"),
        ([txn([[0, 3, b"k", b"", 1]])], "compared with bytes"),
        ([txn([[4, 0, b"k", b"", 1]])], "compares of Txn: invalid enum value"),
        ([txn([[0, 5, b"k", b"", 1]])], "compares of Txn: invalid enum value"),
        ([txn([], [[8, 1]])], "LeaseRevoke cannot be part"),
        ([txn([], [txn([], [], [[1, b"k"]])])], "Put takes 4 fields"),
        ([nested(NESTING_MAX)], "nested more than"),
        ([put(b"k", b"v")] * (OPERATIONS_MAX + 1), f"limit is {OPERATIONS_MAX}"),
    ],
)
def test_an_invalid_request_is_refused_with_the_reason(content: object, sentence: str) -> None:
    with pytest.raises(MalformedRequest, match=sentence):
        decode_request(encode_request(content))  # type: ignore[arg-type]


def test_the_limits_themselves_are_allowed() -> None:
    most = [put(b"k", b"v")] * OPERATIONS_MAX
    for request in ([nested(NESTING_MAX - 1)], most, [TokenHeader("k" * 40), *most]):
        assert list(decode_request(encode_request(request))) == request


def test_nesting_beyond_the_recursion_limit_is_refused() -> None:
    data = b"\x91" + b"\x94\x05\x90\x90\x91" * 500 + b"\x94\x05\x90\x90\x90"
    with pytest.raises(MalformedRequest, match="nested more than"):
        decode_request(data)


@pytest.mark.parametrize("depth", [100, 600, 2000, 100_000])
@pytest.mark.parametrize("decode", [decode_request, decode_client_request])
def test_a_problem_after_very_deep_nesting_is_refused(
    decode: Callable[[bytes], object], depth: int
) -> None:
    """msgspec gets past the nesting, but the explanation does not."""
    chain = b"\x94\x05\x90\x91" * depth + b"\x94\x05\x90\x90\x90" + b"\x90" * depth
    for data in (b"\x91\x94\x05\x90\x91" + chain + b"\x91\xc0", b"\x92" + chain + b"\xc0"):
        with pytest.raises(MalformedRequest):
            decode(data)


def test_a_request_is_refused_if_its_explanation_fails(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("metastore.transport.protocol.schema._skip", Mock(side_effect=StackError))
    with pytest.raises(MalformedRequest, match="expected array"):
        decode_request(encode_request([txn([], [None])]))


def array_header(length: int) -> bytes:
    return b"\xdd" + length.to_bytes(4)


PADDING = bytes(1 << 18)


@pytest.mark.parametrize(
    "decode",
    [decode_client_request, decode_request, decode_batch, partial(decode_results, REQUEST)],
)
@pytest.mark.parametrize(
    "data",
    [
        array_header(2**32 - 1),
        b"\x91\xdf\xff\xff\xff\xff",  # a map
        b"\x91\x95\x01\xc6\xff\xff\xff\xff",  # a key
        b"\x91\x94\x05" + array_header(2**32 - 1),
        # Each of these arrays announces as many elements as there are bytes left.
        array_header(len(PADDING)) * 200 + PADDING,
        b"\x91" + (b"\x94\x05\x90" + array_header(len(PADDING))) * 200 + PADDING,
        b"\x91\x91" + array_header(len(PADDING)) * 200 + PADDING,
        b"\x91" * len(PADDING),
        encode_request(REQUEST) + b"\0",
    ],
    ids=range(9),
)
def test_hostile_lengths_are_refused_without_allocating_them(
    decode: Callable[[bytes], object], data: bytes
) -> None:
    tracemalloc.start()
    try:
        with pytest.raises((MalformedRequest, MalformedResults)):
            decode(data)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 16 * len(PADDING)


@pytest.mark.parametrize("code", [b"\x01", b"\x31", b"\x7f"])
def test_an_invalid_request_is_explained_without_building_its_values(code: bytes) -> None:
    """Building 1.5 MB of nested maps took the leader seconds, which caused an election."""
    data = b"\x91\xdc\x03\xe9" + code + (b"\x81\xa0" * 100 + b"\x80") * 1000
    decode_client_request(msgpack.packb([[48]]))  # compiles the decoders
    tracemalloc.start()
    try:
        with pytest.raises(MalformedRequest):
            decode_client_request(data)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 4 * len(data)


@pytest.mark.parametrize("fields", [[0, 0], ["no lease", 0]], ids=["valid", "invalid"])
def test_a_large_request_is_freed_without_garbage_collection(fields: list[object]) -> None:
    """A collection starts after a number of allocations, regardless of their size."""
    size_bytes = 1 << 20
    decode_client_request(encode_request(REQUEST))  # compiles the decoders
    gc.disable()
    tracemalloc.start()
    try:
        with suppress(MalformedRequest):
            decode_client_request(msgpack.packb([[1, b"k", bytes(size_bytes), *fields]]))
        kept_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
        gc.enable()
    assert kept_bytes < size_bytes / 2


@pytest.mark.parametrize("rest", [[[], []], [[], [], 0], [None, []], []])
def test_too_many_transaction_items_are_refused_before_they_are_decoded(
    monkeypatch: pytest.MonkeyPatch, rest: list[object]
) -> None:
    compares = [[0, 0, b"k", b"", 1]] * 51
    data = msgpack.packb([[1, b"k", b"v", 0, 0], [5, compares, [], []], [5, compares, *rest]])
    monkeypatch.setattr(schema._RequestDecoder, "decode", None)
    with pytest.raises(MalformedRequest, match="more than 101 comparisons"):
        decode_client_request(data, 101)


@pytest.mark.parametrize("start", [b"\x94\x05", b"\xdc\x00\x04\x05", b"\x94\xd1\x00\x05"])
def test_transaction_items_are_counted_in_every_encoding(start: bytes) -> None:
    long_put = b"\xdc\x00\x05\xcc\x01\xc4\x00\xc4\x00\x00\x00"
    data = b"\x92" + long_put + start + b"\x90\x90\x9a" + long_put * 10
    assert len(decode_client_request(data, 10)) == 2
    with pytest.raises(MalformedRequest, match="more than 9 comparisons"):
        decode_client_request(data, 9)


def test_the_count_of_transaction_items_allows_the_deepest_nesting() -> None:
    request = [put(b"k", bytes(1000)), nested(NESTING_MAX - 1)]
    assert list(decode_client_request(encode_request(request), 1000)) == request


def test_a_subclass_of_bytes_or_str_is_encoded_like_its_base() -> None:
    key, name = type("Key", (bytes,), {})(b"k"), type("Name", (str,), {})("u")
    encoded = encode_request([UserHeader(name, 1, 0), put(key, b"v")])
    assert encoded == msgpack.packb([[17, "u", 1, 0], [1, b"k", b"v", 0, 0]])


def subclasses(kind: type) -> set[type]:
    return {one for child in kind.__subclasses__() for one in (child, *subclasses(child))}


def test_every_operation_is_in_a_union_and_has_a_code_of_its_own() -> None:
    declared = {
        kind
        for kind in subclasses(Operation)
        if code_of(kind) is not None and kind.__module__.startswith("metastore.transport.protocol")
    }
    unions = (StoreOperation, MemberOperation, InternalOperation)
    assert declared == {kind for union in unions for kind in get_args(union)}
    assert len(set(map(code_of, declared))) == len(declared)
    # With a default, an array without this field would be accepted.
    assert [kind for kind in declared if kind.__struct_defaults__] == []


def test_the_page_on_the_wire_format_lists_every_operation() -> None:
    page = (Path(__file__).resolve().parents[3] / "docs/internals/wire-format.md").read_text()
    for union in (StoreOperation, MemberOperation, InternalOperation):
        for kind in get_args(union):
            line = rf"^    \[{code_of(kind)}\b.*(\n {{8}}.*)?\b{kind.__name__}\b"
            assert re.search(line, page, re.MULTILINE), kind


def test_results_get_the_classes_that_their_operations_declare() -> None:
    row = (b"k", b"v", 2, 2, 1, 0)
    request = [*HEADERS, put(b"k", b""), txn([], [put(b"k", b"")], [range_(b"k")]), put(b"", b"")]
    results = [PutOk(3, row), TxnOk(3, False, [RangeOk(3, [row], False, 1)]), Failure(3, "no")]
    data = encode_results(results)
    assert data == msgpack.packb([[0, 3, row], [0, 3, False, [[0, 3, [row], False, 1]]], [3, "no"]])
    assert decode_results(request, data) == results
    assert decode_results(request, encode_results(results[-1:])) == results[-1:]


def test_fields_that_a_later_release_appends_to_a_result_are_ignored() -> None:
    request, later = [put(b"k", b""), txn([], [range_(b"k")]), put(b"", b"")], [7, {"a": [b""]}]
    content = [[0, 3, None, *later], [0, 3, True, [[0, 3, [], False, 0, *later]], *later]]
    assert decode_results(request, msgpack.packb([*content, [3, "no", *later]])) == [
        PutOk(3, None),
        TxnOk(3, True, [RangeOk(3, [], False, 0)]),
        Failure(3, "no"),
    ]


@pytest.mark.parametrize(
    "content",
    [
        [],
        [[False, 3, True, [[0, 3, None]]]],
        [[0, 3, True, [[0, 3, ["aw==", b"v", 2, 2, 1, 0]]]]],
        [7],
        [[]],
        [[0, "no"]],
        [[3, 4]],
        [[0, 3, True, []]],
        [[0, 3, True, [[3, "no"]]]],
        [[0, 3, True, [[0, 3, ["k", b"v", 2, 2, 1, 0]]]]],
        [[3, "no"], [3, "no"]],
    ],
)
def test_results_that_do_not_fit_the_request_are_refused(content: object) -> None:
    with pytest.raises(MalformedResults):
        decode_results([txn([], [put(b"k", b"")])], msgpack.packb(content))


@settings(derandomize=True, deadline=None, max_examples=300)
@given(data=st.binary(max_size=40), place=st.integers(0, 255), byte=st.integers(0, 255))
def test_damaged_and_random_bytes_raise_only_malformed_request(
    data: bytes, place: int, byte: int
) -> None:
    damaged = bytearray(encode_request(REQUEST))
    damaged[place % len(damaged)] = byte
    for attempt in (data, bytes(damaged)):
        try:
            decode_request(attempt)
        except MalformedRequest:
            continue


def test_a_failed_encoding_does_not_affect_the_next_one() -> None:
    with pytest.raises(TypeError):
        encode_results([StoreOk(object())])
    assert encode_results([StoreOk(1)]) == msgpack.packb([[0, 1]])


def test_each_option_of_an_operation_sets_its_flag() -> None:
    put_flags = put(b"k", b"", prev_kv=True, ignore_value=True, ignore_lease=True).flags
    assert put_flags == Flag.PREV_KV | Flag.IGNORE_VALUE | Flag.IGNORE_LEASE
    assert put(b"k", b"", ignore_value=True).flags == Flag.IGNORE_VALUE
    range_flags = range_(b"k", keys_only=True, count_only=True, no_count=True).flags
    assert range_flags == Flag.KEYS_ONLY | Flag.COUNT_ONLY | Flag.NO_COUNT
    assert range_(b"k", count_only=True).flags == Flag.COUNT_ONLY
    assert delete_range(b"k", prev_kv=True).flags == Flag.PREV_KV


def test_a_transaction_is_read_only_if_both_branches_are() -> None:
    read, write = range_(b"k"), put(b"k", b"v")
    assert is_read_only([read, txn([], [read], [txn([], [read])])])
    assert not is_read_only([txn([], [read], [write])])
    assert not is_read_only([txn([], [txn([], [], [write])])])


def test_a_request_on_behalf_of_a_user_is_read_only_if_its_operations_are() -> None:
    assert is_read_only([UserHeader("u", 1, 0), range_(b"k")])
    assert not is_read_only([UserHeader("u", 1, 0), put(b"k", b"v")])


def test_bytes_from_a_client_are_never_decoded_as_an_internal_entry() -> None:
    expire = LeaseExpire(5, 1)
    assert decode_internal_or_none(decode_batch(encode_internal(3, [expire]))) == (3, (expire,))
    # The request of a client is always stored as bytes inside the batch.
    assert (
        decode_internal_or_none(decode_batch(encode_batch([encode_internal(3, [expire])]))) is None
    )
    with pytest.raises(MalformedRequest, match="unknown operation 1"):
        decode_internal_or_none(decode_batch(encode_internal(3, [put(b"k", b"v")])))
    with pytest.raises(MalformedRequest, match="internal entry"):
        decode_internal_or_none((None, b"3", b""))


SECRET = b"s" * 32
READING: list[Operation] = [
    AuthStatus(),
    UserGet("u"),
    ListUsers(),
    RoleGet("r"),
    ListRoles(),
    CredentialsGet("u"),
    PermissionCheck(3, b"", b""),
    ListTokens(),
    TokenGet("k" * 40),
]
CHANGING: list[Operation] = [
    AuthEnable(SECRET),
    AuthDisable(),
    UserAdd("ü" * 1024, b"h" * 1024),
    UserDelete(""),
    UserChangePassword("u", b""),
    UserGrant("u", "r"),
    UserRevoke("u", "r"),
    RoleAdd("r"),
    RoleDelete("r"),
    RoleGrant("r", 2, b"\x00", b"\x00"),
    RoleRevoke("r", b"", b""),
    TokenAdd("u", "k" * 40, ((2, b"a", b"b"),), ()),
    TokenRevoke("u", 0),
]


def test_every_action_decodes_to_the_same_fields_and_is_classified_as_read_or_write() -> None:
    assert set(map(type, READING + CHANGING)) == set(get_args(AuthOperation))
    for operation in READING + CHANGING:
        assert decode_request(encode_request([operation])) == (operation,)
        assert is_read_only([operation]) is (operation in READING)


@pytest.mark.parametrize("operation", READING + CHANGING, ids=lambda one: type(one).__name__)
def test_an_action_with_a_field_too_many_or_too_few_is_refused(operation: Operation) -> None:
    (array,) = msgpack.unpackb(encode_request([operation]))
    for fields in ([*array, b""], array[:-1] if len(array) > 1 else [*array, 1]):
        with pytest.raises(MalformedRequest, match=f"{type(operation).__name__} takes"):
            decode_request(msgpack.packb([fields]))


@pytest.mark.parametrize(
    ("fields", "sentence"),
    [
        ([65, b"s" * 31], "expected bytes of length"),
        ([65, "s" * 32], "expected bytes, got str"),
        ([68, "u" * 1025, b""], "expected str of length <= 1024"),
        ([68, "u", b"h" * 1025], "expected bytes of length"),
        ([70, "u", b"h" * 1025], "expected bytes of length"),
        ([71, "u", "r" * 1025], "expected str of length <= 1024"),
        ([73, b"u"], "expected str, got bytes"),
        ([77, "r", 3, b"", b""], "permission of RoleGrant"),
        ([77, "r", -1, b"", b""], "permission of RoleGrant"),
        ([77, "r", True, b"", b""], "permission of RoleGrant"),
        ([82, 0, b"", b""], "need of PermissionCheck"),
        ([82, 5, b"", b""], "need of PermissionCheck"),
    ],
)
def test_an_invalid_action_is_refused_with_the_reason(fields: object, sentence: str) -> None:
    with pytest.raises(MalformedRequest, match=sentence):
        decode_request(msgpack.packb([fields]))


def test_a_request_for_credentials_on_behalf_of_a_user_is_refused() -> None:
    asked = CredentialsGet("u")
    for headers in (
        [UserHeader("u", 1, 0)],
        [TokenHeader("k" * 40)],
        [SessionHeader(1, 1, 1), UserHeader("root", 1, 0)],
    ):
        for between in ([], [put(b"k", b"v")]):
            with pytest.raises(MalformedRequest, match="on behalf of a user"):
                decode_request(encode_request([*headers, *between, asked]))
    assert decode_request(encode_request([SessionHeader(1, 1, 1), asked]))
