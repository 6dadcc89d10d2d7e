"""The KV service with the real state machine, but without a network connection."""

from typing import Any

import pytest

from metastore.etcd.calls import ApiError
from metastore.etcd.failures import TOO_LARGE
from metastore.etcd.protocol.messages import mvcc, rpc
from metastore.etcd.services.kv import SHARED_BYTES_MAX, KvService
from metastore.etcd.services.translation import MESSAGE_BYTES_MAX
from metastore.etcd.tests.services.engine_link import CALLER, EngineLink, header
from metastore.transport.protocol import schema
from metastore.transport.protocol.envelope import ReadLevel


@pytest.fixture
def service(link: EngineLink) -> KvService:
    return KvService(link)


def put(key: bytes, value: bytes = b"", **options: Any) -> Any:
    return rpc.PutRequest(key=key, value=value, **options)


async def test_only_serializable_reads_use_the_local_read_level(
    link: EngineLink, service: KvService
) -> None:
    await service.range(rpc.RangeRequest(key=b"a", serializable=True), CALLER)
    await service.range(rpc.RangeRequest(key=b"a"), CALLER)
    await service.range(rpc.RangeRequest(key=b"k", range_end=b"l", serializable=True), CALLER)
    read = rpc.RequestOp(request_range=rpc.RangeRequest(key=b"a", serializable=True))
    await service.txn(rpc.TxnRequest(success=[read]), CALLER)
    write = rpc.RequestOp(request_put=put(b"a"))
    await service.txn(rpc.TxnRequest(success=[read, write]), CALLER)
    local, newest = ReadLevel.LOCAL, ReadLevel.LINEARIZABLE
    assert [level for _, _, level in link.asked] == [local, newest, local, local, newest]


async def test_the_size_limit_of_transactions_applies_to_writes_but_not_to_reads(
    service: KvService,
) -> None:
    half = bytes(MESSAGE_BYTES_MAX // 2)
    writes = [rpc.RequestOp(request_put=put(key, half)) for key in (b"a", b"b")]
    with pytest.raises(ApiError) as caught:
        await service.txn(rpc.TxnRequest(success=writes), CALLER)
    assert caught.value.message == TOO_LARGE
    reads = [rpc.RequestOp(request_range=rpc.RangeRequest(key=key + half)) for key in (b"a", b"b")]
    assert (await service.txn(rpc.TxnRequest(success=reads), CALLER)).succeeded


class Call:
    """A call that a service starts without a task."""

    def __init__(self) -> None:
        self.outcomes: list[Any] = []

    def answer(self, outcome: Any) -> None:
        self.outcomes.append(outcome)

    def has_ended(self) -> bool:
        return False


async def test_a_small_put_and_the_read_of_one_key_are_served_without_a_task(
    link: EngineLink, service: KvService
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
    levels = [level for _, _, level in link.asked]
    assert levels == [ReadLevel.LINEARIZABLE, ReadLevel.LINEARIZABLE, ReadLevel.LOCAL]
    service.start_put(put(b"a", lease=9), CALLER, call)
    assert call.outcomes[-1].message == schema.LEASE_NOT_FOUND


async def test_only_small_operations_are_served_without_a_task(
    link: EngineLink, service: KvService
) -> None:
    call, large = Call(), bytes(SHARED_BYTES_MAX + 1)
    for request in (put(b"a", prev_kv=True), put(b"a", large)):
        assert not service.start_put(request, CALLER, call)
    for options in ({"range_end": b"b"}, {"min_mod_revision": 2}, {"key": large}):
        request = rpc.RangeRequest(**{"key": b"a", **options})
        assert not service.start_range(request, CALLER, call)
    assert link.asked == []


async def test_after_the_read_of_a_large_value_reads_share_no_request_for_a_while(
    link: EngineLink, service: KvService
) -> None:
    call = Call()
    link.apply(schema.put(b"large", bytes(SHARED_BYTES_MAX + 1)))
    assert service.start_range(rpc.RangeRequest(key=b"large"), CALLER, call)
    assert not service.start_range(rpc.RangeRequest(key=b"large"), CALLER, call)
