"""The KV service with the real state machine, but without a network connection."""

from typing import Any

import pytest

from metastore.etcd.calls import ApiError
from metastore.etcd.failures import TOO_LARGE
from metastore.etcd.protocol.messages import mvcc, rpc
from metastore.etcd.services.kv import SHARED_BYTES_MAX, KvService
from metastore.etcd.services.translation import MESSAGE_BYTES_MAX
from metastore.etcd.tests.services.engine_link import CALLER, EngineLink, fill, header, play
from metastore.transport.protocol import schema
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.schema import Op


def put(key: bytes, value: bytes = b"", **options: Any) -> Any:
    return rpc.PutRequest(key=key, value=value, **options)


def test_a_put_returns_a_header_and_on_request_the_previous_value() -> None:
    async def body(link: EngineLink, service: KvService) -> None:
        assert await service.put(put(b"a", b"1"), CALLER) == rpc.PutResponse(header=header(2))
        reply = await service.put(put(b"a", b"2", prev_kv=True), CALLER)
        before = mvcc.KeyValue(key=b"a", value=b"1", create_revision=2, mod_revision=2, version=1)
        assert reply == rpc.PutResponse(header=header(3), prev_kv=before)
        assert (await service.put(put(b"b", prev_kv=True), CALLER)).HasField("prev_kv") is False

    play(KvService, body)


def test_a_put_with_an_unknown_lease_returns_not_found() -> None:
    async def body(link: EngineLink, service: KvService) -> None:
        with pytest.raises(ApiError) as caught:
            await service.put(put(b"a", lease=9), CALLER)
        assert (caught.value.code, caught.value.message) == (5, schema.LEASE_NOT_FOUND)

    play(KvService, body)


def test_a_delete_returns_the_number_and_the_previous_values_of_the_deleted_keys() -> None:
    async def body(link: EngineLink, service: KvService) -> None:
        fill(link, 3)
        request = rpc.DeleteRangeRequest(key=b"k", range_end=b"l", prev_kv=True)
        reply = await service.delete_range(request, CALLER)
        assert (reply.header, reply.deleted) == (header(5), 3)
        assert [kv.key for kv in reply.prev_kvs] == [b"k000", b"k001", b"k002"]
        assert await service.delete_range(request, CALLER) == rpc.DeleteRangeResponse(
            header=header(5)
        )

    play(KvService, body)


def test_only_serializable_reads_use_the_local_read_level() -> None:
    async def body(link: EngineLink, service: KvService) -> None:
        await service.range(rpc.RangeRequest(key=b"a", serializable=True), CALLER)
        await service.range(rpc.RangeRequest(key=b"a"), CALLER)
        await service.range(rpc.RangeRequest(key=b"k", range_end=b"l", serializable=True), CALLER)
        read = rpc.RequestOp(request_range=rpc.RangeRequest(key=b"a", serializable=True))
        await service.txn(rpc.TxnRequest(success=[read]), CALLER)
        write = rpc.RequestOp(request_put=put(b"a"))
        await service.txn(rpc.TxnRequest(success=[read, write]), CALLER)
        local, newest = ReadLevel.LOCAL, ReadLevel.LINEARIZABLE
        assert [level for _, _, level in link.asked] == [local, newest, local, local, newest]

    play(KvService, body)


def test_headers_in_a_transaction_have_only_a_revision_and_those_of_nested_ones_are_empty() -> None:
    async def body(link: EngineLink, service: KvService) -> None:
        inner = rpc.TxnRequest(success=[rpc.RequestOp(request_put=put(b"b", b"1"))])
        request = rpc.TxnRequest(
            success=[
                rpc.RequestOp(request_put=put(b"a", b"1")),
                rpc.RequestOp(request_txn=inner),
                rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=b"z")),
                rpc.RequestOp(request_range=rpc.RangeRequest(key=b"a", keys_only=True)),
            ]
        )
        reply = await service.txn(request, CALLER)
        assert (reply.header, reply.succeeded) == (header(2), True)
        at_two = rpc.ResponseHeader(revision=2)
        written, nested, deleted, read = reply.responses
        assert written == rpc.ResponseOp(response_put=rpc.PutResponse(header=at_two))
        assert nested.response_txn == rpc.TxnResponse(
            header=rpc.ResponseHeader(),
            succeeded=True,
            responses=[rpc.ResponseOp(response_put=rpc.PutResponse(header=at_two))],
        )
        assert nested.response_txn.HasField("header")
        assert deleted.response_delete_range == rpc.DeleteRangeResponse(header=at_two)
        assert (read.response_range.header, read.response_range.count) == (at_two, 1)
        assert [kv.key for kv in read.response_range.kvs] == [b"a"]

    play(KvService, body)


def test_a_failed_transaction_returns_the_results_of_its_failure_branch() -> None:
    async def body(link: EngineLink, service: KvService) -> None:
        request = rpc.TxnRequest(
            compare=[rpc.Compare(key=b"a", target=0, version=5)],
            success=[rpc.RequestOp(request_put=put(b"a"))],
            failure=[rpc.RequestOp(request_range=rpc.RangeRequest(key=b"a"))],
        )
        reply = await service.txn(request, CALLER)
        assert not reply.succeeded
        assert reply.responses[0].WhichOneof("response") == "response_range"

    play(KvService, body)


@pytest.mark.parametrize(
    ("result", "target", "is_there", "expected"),
    [
        (7, 0, True, True),
        (7, 0, False, True),
        (7, 3, True, True),
        (7, 3, False, False),
        (0, 9, False, True),
        (1, 9, True, False),
        (3, 9, True, False),
        (7, 9, False, True),
    ],
)
def test_comparisons_with_unknown_operators_or_targets_are_evaluated_as_in_etcd(
    result: int, target: int, is_there: bool, expected: bool
) -> None:
    async def body(link: EngineLink, service: KvService) -> None:
        if is_there:
            link.apply(schema.put(b"a", b""))
        comparison = rpc.Compare(key=b"a", result=result, target=target, version=99)
        reply = await service.txn(rpc.TxnRequest(compare=[comparison]), CALLER)
        assert reply.succeeded is expected

    play(KvService, body)


def test_the_size_limit_of_transactions_applies_to_writes_but_not_to_reads() -> None:
    half = bytes(MESSAGE_BYTES_MAX // 2)

    async def body(link: EngineLink, service: KvService) -> None:
        writes = [rpc.RequestOp(request_put=put(key, half)) for key in (b"a", b"b")]
        with pytest.raises(ApiError) as caught:
            await service.txn(rpc.TxnRequest(success=writes), CALLER)
        assert caught.value.message == TOO_LARGE
        reads = [
            rpc.RequestOp(request_range=rpc.RangeRequest(key=key + half)) for key in (b"a", b"b")
        ]
        assert (await service.txn(rpc.TxnRequest(success=reads), CALLER)).succeeded

    play(KvService, body)


def test_a_compaction_returns_the_newest_revision() -> None:
    async def body(link: EngineLink, service: KvService) -> None:
        fill(link, 5)
        request = rpc.CompactionRequest(revision=3, physical=True)
        assert await service.compact(request, CALLER) == rpc.CompactionResponse(header=header(6))
        assert link.asked[-1][1] == (Op.COMPACT, 3, True)

    play(KvService, body)


class Call:
    """A call that a service starts without a task."""

    def __init__(self) -> None:
        self.outcomes: list[Any] = []

    def answer(self, outcome: Any) -> None:
        self.outcomes.append(outcome)

    def has_ended(self) -> bool:
        return False


def test_a_small_put_and_the_read_of_one_key_are_served_without_a_task() -> None:
    async def body(link: EngineLink, service: KvService) -> None:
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

    play(KvService, body)


def test_only_small_operations_are_served_without_a_task() -> None:
    async def body(link: EngineLink, service: KvService) -> None:
        call, large = Call(), bytes(SHARED_BYTES_MAX + 1)
        for request in (put(b"a", prev_kv=True), put(b"a", large)):
            assert not service.start_put(request, CALLER, call)
        for options in ({"range_end": b"b"}, {"min_mod_revision": 2}, {"key": large}):
            request = rpc.RangeRequest(**{"key": b"a", **options})
            assert not service.start_range(request, CALLER, call)
        assert link.asked == []

    play(KvService, body)


def test_after_the_read_of_a_large_value_reads_share_no_request_for_a_while() -> None:
    async def body(link: EngineLink, service: KvService) -> None:
        call = Call()
        link.apply(schema.put(b"large", bytes(SHARED_BYTES_MAX + 1)))
        assert service.start_range(rpc.RangeRequest(key=b"large"), CALLER, call)
        assert not service.start_range(rpc.RangeRequest(key=b"large"), CALLER, call)

    play(KvService, body)
