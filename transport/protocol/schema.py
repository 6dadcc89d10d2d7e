"""Encodes and decodes requests and their results. Engines, node and client share this module.

A *request* is a sequence of operations. The client encodes the request once as msgpack
(`encode_request`). Leader, log and peers carry these bytes unchanged until the engine applies the
request. A reply is the sequence of results in the same order (`encode_results`).

The operations of a request are applied in order, each at its own revision. msgspec decodes the
bytes directly into the classes of operations.py and results.py. A request with an extra field is
refused. Extra fields at the end of a result are ignored, because a later release may add them.
"""

import re
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import cache, cached_property
from typing import Annotated, Any, TypeAlias, cast, get_args

import msgspec
from msgpack import Unpacker  # noqa: TID251 - `_reader_of` sets limits against hostile input
from msgspec import Meta, Raw, ValidationError
from msgspec.msgpack import Decoder

from metastore.base.decoding import DECODE_ERRORS, compile_now, describe, pack
from metastore.transport.limits import REQUEST_BYTES_MAX as REQUEST_BYTES_MAX
from metastore.transport.limits import SETTING_OPERATIONS_MAX
from metastore.transport.protocol.auth_ops import (
    AuthOperation,
    CallerHeader,
    CredentialsGet,
    TokenHeader,
    UserHeader,
)
from metastore.transport.protocol.failures import DetailedFailure
from metastore.transport.protocol.member_ops import MemberOperation
from metastore.transport.protocol.operations import (
    Compare,
    CompareResult,
    CompareTarget,
    DataOperation,
    DeleteRange,
    FilteredRange,
    Flag,
    Header,
    InternalOperation,
    Operation,
    Put,
    Range,
    SessionHeader,
    SortOrder,
    SortTarget,
    Txn,
    TxnStep,
)
from metastore.transport.protocol.results import Failure, Ok, Result, StoreOk, TxnOk
from metastore.transport.protocol.rules import NESTING_MAX, OPERATIONS_MAX

PROBLEM_CHARACTERS_MAX = 200  # validation messages are truncated, as they may quote a long value

StoreOperation: TypeAlias = DataOperation | AuthOperation | CallerHeader


class MalformedRequest(ValueError):
    """The bytes are not a valid request. The message describes what is wrong."""


class UnknownOperation(MalformedRequest):
    """The request contains an operation that only a later release can know."""

    def __init__(self, code: int, *, is_sole: bool) -> None:
        super().__init__(f"unknown operation {code}")
        self.sole_code = code if is_sole else None  # set only for a single-operation request


class MalformedResults(ValueError):
    """The bytes are not the results of the request."""


# Operations on keys, with keyword arguments in place of flags


def put(
    key: bytes,
    value: bytes,
    *,
    lease: int = 0,
    prev_kv: bool = False,
    ignore_value: bool = False,
    ignore_lease: bool = False,
) -> Put:
    flags = Flag.PREV_KV if prev_kv else 0
    if ignore_value:
        flags |= Flag.IGNORE_VALUE
    if ignore_lease:
        flags |= Flag.IGNORE_LEASE
    return Put(key, value, lease, flags)


def delete_range(key: bytes, range_end: bytes = b"", *, prev_kv: bool = False) -> DeleteRange:
    return DeleteRange(key, range_end, Flag.PREV_KV if prev_kv else 0)


def range_(
    key: bytes,
    range_end: bytes = b"",
    *,
    limit: int = 0,
    revision: int = 0,
    keys_only: bool = False,
    count_only: bool = False,
    no_count: bool = False,
) -> Range:
    flags = Flag.KEYS_ONLY if keys_only else 0
    if count_only:
        flags |= Flag.COUNT_ONLY
    if no_count:
        flags |= Flag.NO_COUNT
    return Range(key, range_end, limit, revision, flags)


def filtered_range(
    plain: Range,
    *,
    sort_order: SortOrder = SortOrder.NONE,
    sort_target: SortTarget = SortTarget.KEY,
    min_mod_revision: int = 0,
    max_mod_revision: int = 0,
    min_create_revision: int = 0,
    max_create_revision: int = 0,
) -> FilteredRange:
    """Returns `plain` with an order and bounds. A bound of 0 means no bound."""
    return FilteredRange(
        **msgspec.structs.asdict(plain),
        sort_order=sort_order,
        sort_target=sort_target,
        min_mod_revision=min_mod_revision,
        max_mod_revision=max_mod_revision,
        min_create_revision=min_create_revision,
        max_create_revision=max_create_revision,
    )


def compare(
    target: CompareTarget,
    result: CompareResult,
    key: bytes,
    operand: bytes | int,
    range_end: bytes = b"",
) -> Compare:
    return Compare(result, target, key, range_end, operand)


def txn(
    compares: Iterable[Compare],
    success: Iterable[Operation] = (),
    failure: Iterable[Operation] = (),
) -> Txn:
    """Returns a transaction. A node refuses it unless each operation is a TxnStep."""
    return Txn(
        tuple(compares),
        cast("tuple[TxnStep, ...]", tuple(success)),
        cast("tuple[TxnStep, ...]", tuple(failure)),
    )


# Requests


def code_of(kind: type[Operation]) -> int:
    """Returns the number with which the array of such an operation begins."""
    return cast(int, kind.__struct_config__.tag)


def _by_code(union: object) -> dict[int, type[Operation]]:
    return {code_of(kind): kind for kind in get_args(union)}


class _RequestDecoder:
    """Decodes arrays of the operations in a union."""

    def __init__(self, union: Any) -> None:
        self._union = union
        self.kinds = _by_code(union)

    @cached_property
    def _decode(self) -> Callable[[bytes], Sequence[Operation]]:
        # Compiled at the first use, because it takes milliseconds and clients never need it.
        union, limit = self._union, Meta(max_length=OPERATIONS_MAX + 1)
        return Decoder(Annotated[tuple[union, ...], limit]).decode  # type: ignore[valid-type]

    def decode(self, data: bytes) -> Sequence[Operation]:
        try:
            return self._decode(data)
        except ValidationError as error:
            raise _explain(error, data, self.kinds) from None
        except RecursionError:
            raise MalformedRequest(_TOO_DEEP) from None
        except DECODE_ERRORS as error:
            raise MalformedRequest(describe(error)) from None


_STORE_REQUESTS = _RequestDecoder(StoreOperation)
_MEMBER_REQUESTS = _RequestDecoder(MemberOperation)
_INTERNAL_REQUESTS = _RequestDecoder(InternalOperation)
_TXN_STEPS = _by_code(TxnStep)
# Looked up by type, because `isinstance` is slow with the metaclass of a Struct.
HEADERS = frozenset(kind for kind in get_args(StoreOperation) if issubclass(kind, Header))
_HEADERS_AND_TXN = HEADERS | {Txn}
_HEADER_PAIRS = (
    (SessionHeader, UserHeader),
    (SessionHeader, TokenHeader),
    (TokenHeader, SessionHeader),
)
# The shortest encoding of an array header and of a code other than 5, which is Txn.
_START_OF_NON_TXN = re.compile(rb"[\x91-\x9f][\x00-\x04\x06-\x7f]")
_TXN_CODE = code_of(Txn)
_NESTED_TXN_ITEMS = 4  # a nested transaction counts as this many items towards `txn_items_max`
_TOO_DEEP = f"transactions nested more than {NESTING_MAX} deep"


def encode_request(operations: Sequence[Operation]) -> bytes:
    return pack(operations)


def decode_request(data: bytes) -> Sequence[Operation]:
    """Returns the checked operations of a request for the store. Raises MalformedRequest if `data`
    is not a valid request, and no other exception."""
    operations = _STORE_REQUESTS.decode(data)
    check_request(operations)
    return operations


def decode_client_request(
    data: bytes, txn_items_max: int = 3 * SETTING_OPERATIONS_MAX
) -> Sequence[Operation]:
    """Does the same as `decode_request`, but also accepts one MemberOperation. Refuses a request
    whose transactions together have more than `txn_items_max` comparisons and operations."""
    if len(data) > txn_items_max:  # every item takes at least one byte
        _TxnItemCounter(data, txn_items_max).check()
    try:
        return decode_request(data)
    except UnknownOperation as error:
        if error.sole_code not in _MEMBER_REQUESTS.kinds:
            raise
    return _MEMBER_REQUESTS.decode(data)


def _reader_of(data: bytes) -> Unpacker:
    """Returns a reader that never builds arrays or maps, which can take seconds in hostile data."""
    reader = Unpacker(max_buffer_size=len(data), max_array_len=0, max_map_len=0)
    reader.feed(data)
    return reader


def _skip(reader: Unpacker, count: int) -> None:
    for _ in range(count):
        reader.skip()


class _TxnItemCounter:
    """Counts by the array headers, because decoding too many items would already take too long.

    A recursive closure would be a reference cycle, and would keep two copies of each large request
    until the next garbage collection."""

    def __init__(self, data: bytes, count_max: int) -> None:
        self._data = data
        self._reader = _reader_of(data)
        self._count = 0
        self._count_max = count_max

    def check(self) -> None:
        """Raises MalformedRequest if the request has too many items or is nested too deeply."""
        try:
            self._read_operations(min(self._reader.read_array_header(), OPERATIONS_MAX + 1), 0)
        except MalformedRequest:
            raise
        except DECODE_ERRORS:
            pass  # the real decoder will fail at the same place, with a better error

    def _read_list_header(self) -> int:
        length: int = self._reader.read_array_header()
        self._count += length
        if self._count > self._count_max:
            raise MalformedRequest(
                f"the transactions of the request have more than {self._count_max} comparisons and "
                "operations in total; send them in several requests"
            )
        return length

    def _read_operations(self, length: int, depth: int) -> None:
        data, reader = self._data, self._reader
        for _ in range(length):
            if _START_OF_NON_TXN.match(data, reader.tell()):
                reader.skip()  # skipping the whole operation is faster than reading its fields
                continue
            fields_count = reader.read_array_header() - 1
            if reader.unpack() != _TXN_CODE:
                _skip(reader, fields_count)
                continue
            if depth == NESTING_MAX:
                raise MalformedRequest(_TOO_DEEP)
            self._count += _NESTED_TXN_ITEMS - 1 if depth else 0
            _skip(reader, self._read_list_header())
            self._read_operations(self._read_list_header(), depth + 1)
            self._read_operations(self._read_list_header(), depth + 1)


def check_request(operations: Sequence[Operation]) -> None:
    """Checks the rules that concern more than the fields of one operation. Raises
    MalformedRequest."""
    count = len(operations)
    if not count:
        raise MalformedRequest("the request has no operations")
    if count > OPERATIONS_MAX and count > OPERATIONS_MAX + isinstance(operations[0], TokenHeader):
        raise _too_many(count)
    if count == 1 and type(operations[0]) not in _HEADERS_AND_TXN:
        return
    has_caller = False
    for position, operation in enumerate(operations):
        if type(operation) is Txn:
            _check_depth(operation, NESTING_MAX)
        elif type(operation) in HEADERS:
            if position or count == 1:
                _check_header(operations, position)
            has_caller = has_caller or isinstance(operation, CallerHeader)
        elif has_caller and type(operation) is CredentialsGet:
            # The gateway needs credentials to check logins, but must never return them to a user.
            raise MalformedRequest("credentials cannot be read on behalf of a user")


def _too_many(count: int) -> MalformedRequest:
    return MalformedRequest(f"the request has {count} operations, the limit is {OPERATIONS_MAX}")


def _check_depth(transaction: Txn, levels_left: int) -> None:
    if not levels_left:
        raise MalformedRequest(_TOO_DEEP)
    for step in transaction.steps:
        if type(step) is Txn:
            _check_depth(step, levels_left - 1)


def has_too_many_steps(operations: Sequence[Operation], count_max: int) -> bool:
    """Returns whether a transaction has more than `count_max` comparisons, or operations in a
    branch. As in etcd, the limit of a nested one is lower by the longest list around it."""
    for one in operations:
        if type(one) is Txn:
            left = count_max - max(len(one.compares), len(one.success), len(one.failure))
            if left < 0 or has_too_many_steps(one.steps, left):
                return True
    return False


def _check_header(operations: Sequence[Operation], position: int) -> None:
    """Checks a header that is not the first operation, or that is the only one."""
    is_pair = position == 1 and (type(operations[0]), type(operations[1])) in _HEADER_PAIRS
    if is_pair and len(operations) > 2:
        return
    if isinstance(operations[position], SessionHeader):
        raise MalformedRequest("a session header must come first and be followed by operations")
    raise MalformedRequest("a user header must appear once, directly before the operations")


def _explain(
    error: ValidationError, data: bytes, kinds: dict[int, type[Operation]]
) -> MalformedRequest:
    """Returns the refusal for an invalid request. An explanation must never stop a node."""
    try:
        return _name_problem(error, data, kinds)
    except (*DECODE_ERRORS, LookupError):  # for example, nesting that is too deep for msgpack
        return MalformedRequest(describe(error))


def _name_problem(
    error: ValidationError, data: bytes, kinds: dict[int, type[Operation]]
) -> MalformedRequest:
    """Returns an error that names the operation and its field. The message of msgspec only ends
    with positions, such as " - at `$[0][2][1]`"."""
    reader = _reader_of(data)
    try:
        count = reader.read_array_header()
    except DECODE_ERRORS:
        return MalformedRequest("not an array")
    if count > OPERATIONS_MAX + 1:
        return _too_many(count)
    problem, _, location = str(error).rpartition(" - at ")
    position, *path = map(int, re.findall(r"\d+", location))
    (code, fields_count), is_step = _read_head(reader, position), False
    while len(path) >= 2 and code == code_of(Txn) and _field_at(Txn, path[0]) != "compares":
        _skip(reader, path[0] - 1)
        reader.read_array_header()
        (code, fields_count), path, is_step = _read_head(reader, path[1]), path[2:], True
    if code is None:
        return MalformedRequest("an operation must be an array that starts with its code")
    if code not in kinds:
        return UnknownOperation(code, is_sole=count == 1 and not is_step)
    kind = kinds[code]
    if is_step and code not in _TXN_STEPS:
        return MalformedRequest(f"{kind.__name__} cannot be part of a transaction")
    if fields_count != len(kind.__struct_fields__):
        return MalformedRequest(f"{kind.__name__} takes {len(kind.__struct_fields__)} fields")
    subject = f"{_field_at(kind, path[0])} of {kind.__name__}" if path else kind.__name__
    problem = problem.replace("`", "")
    return MalformedRequest(f"{subject}: {problem[0].lower()}{problem[1:PROBLEM_CHARACTERS_MAX]}")


def _field_at(kind: type[Operation], position: int) -> str:
    return kind.__struct_fields__[position - 1]  # position 0 holds the operation code


def _read_head(reader: Unpacker, position: int) -> tuple[int | None, int]:
    """Skips to the operation at this position of an array. Returns its code, or None if it has
    none, and the number of its fields."""
    _skip(reader, position)
    try:
        length = reader.read_array_header()
        code = reader.unpack() if length else None
    except DECODE_ERRORS:
        return None, 0
    return code if type(code) is int else None, length - 1


# Results

# The class of a result depends on its operation, so the array is first split into encoded results.
_split = Decoder(Annotated[tuple[Raw, ...], Meta(min_length=1, max_length=OPERATIONS_MAX)]).decode
_decoder_of: Callable[[type], Decoder[Any]] = cache(Decoder)


class _SplitTxnOk(StoreOk, frozen=True):
    """A TxnOk whose results are not decoded yet, because their classes depend on the branch."""

    succeeded: bool
    results: Annotated[tuple[Raw, ...], Meta(max_length=SETTING_OPERATIONS_MAX)]


_RESULT_TYPES = {one.result_type for one in get_args(StoreOperation | MemberOperation)}
compile_now(_decoder_of, {*_RESULT_TYPES, _SplitTxnOk, Failure, DetailedFailure})


def encode_results(results: Sequence[Result]) -> bytes:
    return pack(results)


def decode_results(operations: Sequence[Operation], data: bytes) -> list[Result]:
    """Returns the results of a request with these operations. A request that was refused as a whole
    has a single Failure. Raises MalformedResults, and no other exception."""
    answered = [operation for operation in operations if type(operation) not in HEADERS]
    try:
        encoded = _split(data)
        if len(encoded) > len(answered):
            raise ValueError(f"{len(encoded)} results for {len(answered)} operations")
        return list(map(_result_of, answered, encoded, strict=False))  # or a single Failure
    except DECODE_ERRORS as error:
        raise MalformedResults(str(error)) from None


def decode_only_result[Success: Ok](kind: type[Success], data: bytes) -> Success | Failure:
    """Returns the result of a request with one operation that is not a transaction. Raises
    MalformedResults, and no other exception."""
    try:
        (encoded,) = _split(data)
        return _decode_result(encoded, kind)
    except DECODE_ERRORS as error:
        raise MalformedResults(str(error)) from None


def _result_of(operation: Operation, encoded: Raw) -> Result:
    if type(operation) is not Txn:
        return _decode_result(encoded, operation.result_type)
    found = _decode_result(encoded, _SplitTxnOk)
    if isinstance(found, Failure):
        return found
    steps = operation.success if found.succeeded else operation.failure
    results = []
    for step, nested in zip(steps, found.results, strict=True):
        if not isinstance(result := _result_of(step, nested), StoreOk):
            raise ValueError("a transaction succeeds or fails as a whole")
        results.append(result)
    return TxnOk(found.revision, found.succeeded, results)


def _decode_result[Success: Ok](encoded: Raw, kind: type[Success]) -> Success | Failure:
    try:
        return _decoder_of(kind).decode(encoded)  # type: ignore[no-any-return]
    except ValidationError as error:
        for failure in (DetailedFailure, Failure):
            with suppress(ValidationError):
                return _decoder_of(failure).decode(encoded)  # type: ignore[no-any-return]
        raise error from None


# Entries of the log

_decode_batch = Decoder(tuple[bytes | int | None, ...]).decode


def encode_batch(requests: Sequence[bytes], now_ms: int | None = None) -> bytes:
    """Returns the data of one log entry: an array with the encoded requests of many clients. The
    time of the leader follows them if an operation needs it."""
    return pack(requests if now_ms is None else (*requests, now_ms))


def split_time(batch: Sequence[Any]) -> tuple[Sequence[bytes], int]:
    """Returns the requests in the result of `decode_batch`, and the time of the leader or 0."""
    return (batch[:-1], batch[-1]) if len(batch) > 1 and type(batch[-1]) is int else (batch, 0)


def decode_batch(data: bytes) -> Sequence[Any]:
    """Returns the elements of a log entry's data without decoding its requests. Raises
    MalformedRequest unless `data` is an array of bytes, numbers and nil."""
    try:
        return _decode_batch(data) if data else ()
    except DECODE_ERRORS as error:
        raise MalformedRequest(describe(error)) from None


def encode_internal(term: int, operations: Sequence[Operation]) -> bytes:
    """Returns the data of a log entry that the leader itself proposes.

    Replicas ignore the operations if the entry has another term than `term`. Clients cannot create
    such an entry, because their requests are always bytes inside an array.
    """
    return pack((None, term, pack(operations)))


def decode_internal_or_none(batch: Sequence[Any]) -> tuple[int, Sequence[Operation]] | None:
    """Decodes the result of `decode_batch` if the leader itself proposed the entry.

    Returns (term, operations), or None if the entry contains client requests. Raises
    MalformedRequest if the entry is the leader's but is malformed.
    """
    if len(batch) != 3 or batch[0] is not None:
        return None
    _, term, data = batch
    if type(term) is not int or type(data) is not bytes:
        raise MalformedRequest("an internal entry must be [nil, term, operations]")
    return term, _INTERNAL_REQUESTS.decode(data)
