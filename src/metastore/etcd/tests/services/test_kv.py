"""The KV service with the real state machine, but without a network connection."""

from functools import partial
from typing import Any

import pytest

from metastore.etcd.calls import ApiError, Status
from metastore.etcd.failures import INVALID_SORT_OPTION, TOO_LARGE
from metastore.etcd.protocol.messages import mvcc, rpc
from metastore.etcd.services import translation
from metastore.etcd.services.kv import SHARED_BYTES_MAX, KvService
from metastore.etcd.services.translation import to_put, to_range, to_txn
from metastore.etcd.tests.services.engine_client import CALLER, EngineNodeClient, header
from metastore.transport.limits import DEFAULT_LIMITS, RequestLimits
from metastore.transport.protocol import schema
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.rules import KEY_BYTES_MAX


@pytest.fixture
def service(node_client: EngineNodeClient) -> KvService:
    return KvService(node_client)


def put(key: bytes, value: bytes = b"", **options: Any) -> Any:
    return rpc.PutRequest(key=key, value=value, **options)


async def test_only_serializable_reads_use_the_local_read_level(
    node_client: EngineNodeClient, service: KvService
) -> None:
    await service.range(rpc.RangeRequest(key=b"a", serializable=True), CALLER)
    await service.range(rpc.RangeRequest(key=b"a"), CALLER)
    await service.range(rpc.RangeRequest(key=b"k", range_end=b"l", serializable=True), CALLER)
    read = rpc.RequestOp(request_range=rpc.RangeRequest(key=b"a", serializable=True))
    await service.txn(rpc.TxnRequest(success=[read]), CALLER)
    write = rpc.RequestOp(request_put=put(b"a"))
    await service.txn(rpc.TxnRequest(success=[read, write]), CALLER)
    local, newest = ReadLevel.LOCAL, ReadLevel.LINEARIZABLE
    assert [level for _, _, level in node_client.asked] == [local, newest, local, local, newest]


async def test_the_size_limit_of_transactions_applies_to_writes_but_not_to_reads(
    service: KvService,
) -> None:
    half = bytes(DEFAULT_LIMITS.size_bytes // 2)
    writes = [rpc.RequestOp(request_put=put(key, half)) for key in (b"a", b"b")]
    with pytest.raises(ApiError) as caught:
        await service.txn(rpc.TxnRequest(success=writes), CALLER)
    assert caught.value.message == TOO_LARGE
    reads = [rpc.RequestOp(request_range=rpc.RangeRequest(key=key + half)) for key in (b"a", b"b")]
    assert (await service.txn(rpc.TxnRequest(success=reads), CALLER)).succeeded


async def test_a_key_above_the_limit_is_refused_with_advice(service: KvService) -> None:
    await service.put(put(bytes(KEY_BYTES_MAX)), CALLER)
    request = put(bytes(KEY_BYTES_MAX + 1))
    with pytest.raises(ApiError, match="use a shorter name"):
        await service.put(request, CALLER)
    with pytest.raises(ApiError, match="use a shorter name"):
        await service.txn(rpc.TxnRequest(success=[rpc.RequestOp(request_put=request)]), CALLER)


class Call:
    """A call that a service starts without a task."""

    def __init__(self) -> None:
        self.outcomes: list[Any] = []

    def answer(self, outcome: Any) -> None:
        self.outcomes.append(outcome)

    def has_ended(self) -> bool:
        return False


async def test_a_small_put_and_the_read_of_one_key_are_served_without_a_task(
    node_client: EngineNodeClient, service: KvService
) -> None:
    call = Call()
    assert service.start_put(put(b"a", b"1"), CALLER, call)
    assert service.start_range(rpc.RangeRequest(key=b"a"), CALLER, call)
    assert service.start_range(rpc.RangeRequest(key=b"b", serializable=True), CALLER, call)
    held = mvcc.KeyValue(key=b"a", value=b"1", create_revision=2, mod_revision=2, version=1)
    assert call.outcomes == [
        rpc.PutResponse(header=header(2)),
        rpc.RangeResponse(header=header(2), kvs=[held], count=1),
        rpc.RangeResponse(header=header(2)),
    ]
    levels = [level for _, _, level in node_client.asked]
    assert levels == [ReadLevel.LINEARIZABLE, ReadLevel.LINEARIZABLE, ReadLevel.LOCAL]
    service.start_put(put(b"a", lease=9), CALLER, call)
    assert call.outcomes[-1].message == Reason.LEASE_NOT_FOUND.message


async def test_only_small_operations_are_served_without_a_task(
    node_client: EngineNodeClient, service: KvService
) -> None:
    call, large = Call(), bytes(SHARED_BYTES_MAX + 1)
    for request in (put(b"a", prev_kv=True), put(b"a", large)):
        assert not service.start_put(request, CALLER, call)
    for options in ({"range_end": b"b"}, {"min_mod_revision": 2}, {"key": large}):
        request = rpc.RangeRequest(**{"key": b"a", **options})
        assert not service.start_range(request, CALLER, call)
    assert node_client.asked == []


async def test_after_the_read_of_a_large_value_reads_share_no_request_for_a_while(
    node_client: EngineNodeClient, service: KvService
) -> None:
    call = Call()
    node_client.apply(schema.put(b"large", bytes(SHARED_BYTES_MAX + 1)))
    assert service.start_range(rpc.RangeRequest(key=b"large"), CALLER, call)
    assert not service.start_range(rpc.RangeRequest(key=b"large"), CALLER, call)


PUT = rpc.RequestOp(request_put=rpc.PutRequest(key=b"k", value=b"v"))


def refused(translate: Any, request: Any) -> str:
    with pytest.raises(ApiError) as caught:
        translate(request)
    assert caught.value.code is Status.INVALID_ARGUMENT
    return caught.value.message


def put_of(total_bytes: int, **options: Any) -> Any:
    """Returns a put whose message has exactly this size."""
    request = rpc.PutRequest(key=b"k", value=bytes(total_bytes - 100), **options)
    request.value += bytes(total_bytes - request.ByteSize())
    assert request.ByteSize() == total_bytes
    return request


@pytest.mark.parametrize("option", ["sort_order", "sort_target"])
@pytest.mark.parametrize("value", [-1, 9])
def test_an_unknown_sort_option_is_refused(option: str, value: int) -> None:
    request = rpc.RangeRequest(key=b"k", **{option: value})
    assert refused(to_range, request) == INVALID_SORT_OPTION
    inside = rpc.TxnRequest(failure=[rpc.RequestOp(request_range=request)])
    assert refused(partial(to_txn, limits=DEFAULT_LIMITS), inside) == INVALID_SORT_OPTION


@pytest.mark.parametrize("limits", [DEFAULT_LIMITS, RequestLimits(size_bytes=4000)])
def test_a_put_of_the_maximum_size_is_accepted_and_one_byte_more_is_refused(
    limits: RequestLimits,
) -> None:
    # A real etcd has the same limit (see integration/etcd/services/test_etcd_kv.py).
    largest, translate = (
        limits.size_bytes - translation.ENVELOPE_BYTES,
        partial(to_put, limits=limits),
    )
    assert translate(put_of(largest)).key == b"k"
    assert translate(put_of(largest, lease=1 << 60, prev_kv=True)).lease == 1 << 60
    assert refused(translate, put_of(largest + 1)) == TOO_LARGE
    assert refused(translate, put_of(largest + 1, lease=1 << 60, prev_kv=True)) == TOO_LARGE


def test_the_largest_put_fits_a_request_to_the_node_with_all_its_headers() -> None:
    put = to_put(put_of(DEFAULT_LIMITS.size_bytes - translation.ENVELOPE_BYTES), DEFAULT_LIMITS)
    as_somebody = (17, "u" * 1000, 1 << 62, 0)
    assert len(schema.encode_request([as_somebody, put])) + 100 < DEFAULT_LIMITS.encoded_bytes


def test_a_transaction_is_serializable_only_if_it_has_only_serializable_reads() -> None:
    old = rpc.RequestOp(request_range=rpc.RangeRequest(key=b"k", serializable=True))
    new = rpc.RequestOp(request_range=rpc.RangeRequest(key=b"k"))
    assert translation.is_serializable(rpc.TxnRequest(success=[old], failure=[old]))
    assert not translation.is_serializable(rpc.TxnRequest(success=[old], failure=[new]))
    assert not translation.is_serializable(rpc.TxnRequest(success=[old, PUT]))
    assert not translation.is_serializable(rpc.TxnRequest())


async def test_a_transaction_that_reads_its_own_put_too_often_is_refused(
    service: KvService,
) -> None:
    read = rpc.RequestOp(request_range=rpc.RangeRequest(key=b"large"))
    write = rpc.RequestOp(request_put=put(b"large", bytes(1_000_000)))
    with pytest.raises(ApiError) as caught:
        await service.txn(rpc.TxnRequest(success=[write, *[read] * 100]), CALLER)
    assert caught.value.code == Status.INVALID_ARGUMENT
    assert not (await service.range(read.request_range, CALLER)).kvs
