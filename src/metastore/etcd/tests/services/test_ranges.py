"""Ranges that are read in several requests, and streams of ranges."""

from typing import Any

import pytest

from metastore.etcd.calls import ApiError, Status
from metastore.etcd.failures import ResultTooLarge
from metastore.etcd.protocol.messages import rpc
from metastore.etcd.services import kv, ranges
from metastore.etcd.services.kv import KvService
from metastore.etcd.tests.services.engine_client import CALLER, EngineNodeClient, fill, header
from metastore.transport.protocol import schema
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.operations import Compact, Flag


@pytest.fixture
def service(node_client: EngineNodeClient) -> KvService:
    return KvService(node_client)


@pytest.fixture
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    """The first page of a range has 7 keys."""
    monkeypatch.setattr(ranges.pages, "__defaults__", (7,))
    monkeypatch.setattr(kv, "STREAM_KEYS_FIRST", 7)


def all_keys(**options: Any) -> Any:
    return rpc.RangeRequest(key=b"k", range_end=b"l", **options)


@pytest.mark.usefixtures("small_pages")
async def test_a_range_of_many_keys_is_read_in_pages_as_of_one_revision(
    node_client: EngineNodeClient, service: KvService
) -> None:
    fill(node_client, 50)
    # A write between the pages: it must not be seen, neither in the keys nor in the header.
    node_client.before_ask = [
        lambda: None,
        lambda: node_client.apply(schema.put(b"k049", b"later")),
    ]
    reply = await service.range(all_keys(), CALLER)
    assert [kv.key for kv in reply.kvs] == [b"k%03d" % number for number in range(50)]
    assert (reply.header.revision, reply.count, reply.more) == (51, 50, False)
    assert reply.kvs[49].value == b"v001"
    # Counting reads the whole range, so only the first request counts.
    counts = [not operation.flags & Flag.NO_COUNT for _, operation, _ in node_client.asked]
    assert counts == [True] + [False] * (len(counts) - 1)
    assert len(node_client.asked) > 2


@pytest.mark.usefixtures("small_pages")
@pytest.mark.parametrize("limit", [1, 6, 7, 8, 20, 49, 50, 51])
async def test_a_limit_applies_to_all_pages_together(
    node_client: EngineNodeClient, service: KvService, limit: int
) -> None:
    fill(node_client, 50)
    reply = await service.range(all_keys(limit=limit), CALLER)
    assert [kv.key for kv in reply.kvs] == [b"k%03d" % n for n in range(min(limit, 50))]
    assert (reply.count, reply.more) == (50, limit < 50)


async def test_a_page_that_is_too_large_for_a_reply_is_requested_again_with_fewer_keys(
    node_client: EngineNodeClient, service: KvService
) -> None:
    fill(node_client, 50)
    node_client.answer_keys_max = 3
    reply = await service.range(all_keys(), CALLER)
    assert len(reply.kvs) == reply.count == 50


async def test_a_single_key_that_is_too_large_for_a_reply_raises_an_error(
    node_client: EngineNodeClient, service: KvService
) -> None:
    fill(node_client, 2)
    node_client.answer_keys_max = 0
    with pytest.raises(ResultTooLarge):
        await service.range(all_keys(), CALLER)


@pytest.mark.usefixtures("small_pages")
async def test_a_range_is_read_again_after_a_compaction_between_its_pages(
    node_client: EngineNodeClient, service: KvService
) -> None:
    fill(node_client, 50)

    def compact() -> None:
        node_client.apply(schema.put(b"k000", b"new"))
        node_client.apply(Compact(52, True))

    node_client.before_ask = [lambda: None, lambda: None, compact]
    reply = await service.range(all_keys(), CALLER)
    assert [kv.key for kv in reply.kvs] == [b"k%03d" % number for number in range(50)]
    assert (reply.header.revision, reply.kvs[0].value) == (52, b"new")


@pytest.mark.usefixtures("small_pages")
async def test_a_range_at_a_requested_revision_fails_if_that_revision_is_compacted(
    node_client: EngineNodeClient, service: KvService
) -> None:
    fill(node_client, 50)
    node_client.apply(schema.put(b"k000", b"new"))
    node_client.before_ask = [lambda: None, lambda: node_client.apply(Compact(52, True))]
    with pytest.raises(ApiError) as caught:
        await service.range(all_keys(revision=51), CALLER)
    assert caught.value.message == Reason.COMPACTED.message
    assert len(node_client.asked) == 2


@pytest.mark.usefixtures("small_pages")
async def test_a_range_fails_after_too_many_compactions(
    node_client: EngineNodeClient, service: KvService
) -> None:
    fill(node_client, 50)

    def compact() -> None:
        (result,) = node_client.apply(schema.put(b"k000", b"new"))
        node_client.apply(Compact(result.revision, True))

    node_client.before_ask = [compact] * 20
    with pytest.raises(ApiError) as caught:
        await service.range(all_keys(), CALLER)
    assert caught.value.message == Reason.COMPACTED.message
    assert len(node_client.asked) == 2 * ranges.ATTEMPTS_MAX


SORTED = [
    {"sort_order": order, "sort_target": target, "limit": limit, "keys_only": keys_only, **bounds}
    for order in (0, 1, 2)
    for target in (0, 1, 3, 4)
    for limit, keys_only in ((0, True), (7, False))
    for bounds in ({}, {"min_mod_revision": 10, "max_create_revision": 40})
]


@pytest.mark.parametrize("options", SORTED, ids=str)
async def test_sorting_in_the_gateway_returns_the_same_result_as_sorting_in_the_node(
    node_client: EngineNodeClient, service: KvService, options: dict[str, Any]
) -> None:
    fill(node_client, 60)
    by_node = await service.range(all_keys(**options), CALLER)
    asked_before = len(node_client.asked)
    node_client.answer_keys_max = 5
    here = await service.range(all_keys(**options), CALLER)
    assert here == by_node
    assert len(node_client.asked) > asked_before + 1


async def test_a_large_sorted_range_is_read_again_after_a_compaction(
    node_client: EngineNodeClient, service: KvService
) -> None:
    fill(node_client, 30)
    node_client.answer_keys_max = 5
    node_client.before_ask = [
        *[lambda: None] * 8,
        lambda: (node_client.apply(schema.put(b"a", b"")), node_client.apply(Compact(32, True))),
    ]
    reply = await service.range(all_keys(sort_order=2), CALLER)
    assert [kv.key for kv in reply.kvs] == [b"k%03d" % n for n in reversed(range(30))]


async def stream(service: KvService, request: Any) -> list[Any]:
    return [part.range_response async for part in service.range_stream(request, CALLER)]


def merged(parts: list[Any]) -> Any:
    reply = rpc.RangeResponse()
    for part in parts:
        reply.MergeFrom(part)
    return reply


@pytest.mark.usefixtures("small_pages")
@pytest.mark.parametrize("options", [{}, {"limit": 30}, {"count_only": True}, {"keys_only": True}])
async def test_the_merged_parts_of_a_range_stream_equal_the_range(
    node_client: EngineNodeClient, service: KvService, options: dict[str, Any]
) -> None:
    fill(node_client, 50)
    parts = await stream(service, all_keys(**options))
    assert merged(parts) == await service.range(all_keys(**options), CALLER)
    assert (len(parts) == 1) == ("count_only" in options)
    # Only the last part has a header, so that no client takes the first part for the whole.
    assert [part.HasField("header") for part in parts] == [*[False] * (len(parts) - 1), True]
    assert [part.count for part in parts[:-1]] == [0] * (len(parts) - 1)


async def test_a_stream_of_an_empty_range_has_one_part(service: KvService) -> None:
    assert await stream(service, all_keys()) == [rpc.RangeResponse(header=header(1))]


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"sort_order": 2}, kv.NO_SORTED_STREAM),
        ({"sort_order": 1, "sort_target": 1}, kv.NO_SORTED_STREAM),
        ({"min_mod_revision": 1}, kv.NO_FILTERED_STREAM),
        ({"sort_order": 2, "min_mod_revision": 1}, kv.NO_SORTED_STREAM),
    ],
)
async def test_a_range_stream_refuses_sorting_and_filtering(
    service: KvService, options: dict[str, int], text: str
) -> None:
    with pytest.raises(ApiError) as caught:
        await stream(service, all_keys(**options))
    assert (caught.value.code, caught.value.message) == (Status.UNIMPLEMENTED, text)


@pytest.mark.parametrize("options", [{"sort_order": 1}, {"sort_target": 3}])
async def test_a_range_stream_accepts_a_request_for_key_order(
    node_client: EngineNodeClient, service: KvService, options: dict[str, int]
) -> None:
    fill(node_client, 3)
    assert merged(await stream(service, all_keys(**options))).count == 3
