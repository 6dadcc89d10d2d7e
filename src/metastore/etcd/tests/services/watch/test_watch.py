"""Watch streams: the responses, their order, and what ends a watch or a stream."""

import asyncio
from typing import Any

import pytest

from metastore.etcd.calls import ApiError, Status
from metastore.etcd.failures import TIMED_OUT, WatchCompacted
from metastore.etcd.services.watch import service, stream
from metastore.etcd.tests.services.watch_client import Reader, turns


async def test_a_new_watch_sees_a_compaction_that_the_own_node_has_not_applied(
    reader: Reader,
) -> None:
    reader.node_client.compact_revision = 6
    reader.create(start_revision=5)
    created, ended = await reader.next(), await reader.next()
    assert (created.created, created.canceled, created.header.revision) == (True, False, 10)
    assert (ended.canceled, ended.compact_revision, ended.watch_id) == (True, 6, 0)
    await reader.created(start_revision=6)
    await reader.quiet()


async def test_the_start_revision_minus_one_means_now_and_a_lower_one_is_compacted(
    reader: Reader,
) -> None:
    assert (await reader.created(start_revision=-1)).start == 0
    reader.create(start_revision=-5)
    assert (await reader.next()).created
    assert (await reader.next()).compact_revision == -1


async def test_creations_are_answered_in_the_order_of_the_requests(reader: Reader) -> None:
    reader.create(b"a")
    reader.create(b"b")
    await reader.quiet()
    first, second = reader.node_client.watches
    second.accept()
    second.put(11)
    await reader.quiet()
    first.accept()
    answers = [await reader.next() for _ in range(3)]
    assert [(a.watch_id, a.created, len(a.events)) for a in answers] == [
        (0, True, 0),
        (1, True, 0),
        (1, False, 1),
    ]


async def test_events_are_sent_while_another_watch_is_being_opened(reader: Reader) -> None:
    watch = await reader.created()
    reader.create(b"b")
    await reader.quiet()
    watch.put(11)
    assert (await reader.next()).events


async def test_a_watch_cancelled_before_its_creation_is_confirmed_and_then_cancelled(
    reader: Reader,
) -> None:
    reader.create(b"a")
    reader.cancel(0)
    answers = [await reader.next() for _ in range(2)]
    assert [(a.created, a.canceled) for a in answers] == [(True, False), (False, True)]
    assert reader.node_client.watches[0].is_closed


async def test_no_event_of_a_watch_is_sent_after_its_cancellation(reader: Reader) -> None:
    watch = await reader.created()
    reader.cancel(0)
    await turns()  # the request is processed before the client reads
    assert watch.is_closed
    watch.put(11)
    assert (await reader.next()).canceled
    await reader.quiet()


async def test_a_watch_without_a_start_revision_skips_events_up_to_its_confirmed_revision(
    reader: Reader,
) -> None:
    """The watch's node may be behind the node that applied the writes."""
    reader.node_client.revision = 20
    reader.create()
    await reader.quiet()
    watch = reader.node_client.watches[0]
    watch.accept(17)
    assert (await reader.next()).header.revision == 20
    watch.put(18, 19)
    watch.put(20, 21)
    response = await reader.next()
    assert [event.kv.mod_revision for event in response.events] == [21]


async def test_a_compacted_watch_sends_its_earlier_events_and_keeps_its_id_until_it_is_cancelled(
    reader: Reader,
) -> None:
    watch = await reader.created(start_revision=3, watch_id=5)
    watch.put(3)
    watch.fail(WatchCompacted(8))
    assert (await reader.next()).events
    last = await reader.next()
    assert (last.canceled, last.compact_revision, last.header.revision) == (True, 8, 0)
    assert not last.cancel_reason
    reader.create(watch_id=5)
    assert (await reader.next()).watch_id == stream.INVALID_WATCH_ID
    reader.cancel(5)
    assert (await reader.next()).canceled
    await reader.created(watch_id=5)


@pytest.mark.parametrize("is_created", [False, True])
async def test_a_watch_that_the_node_refuses_ends_with_the_reason(
    reader: Reader, is_created: bool
) -> None:
    reader.create()
    await reader.quiet()
    watch = reader.node_client.watches[0]
    if is_created:
        watch.accept()
        assert (await reader.next()).created
    watch.fail(ApiError(Status.INVALID_ARGUMENT, "no"))
    last = await reader.next()
    assert (last.canceled, last.created) == (True, not is_created)
    assert last.cancel_reason == "rpc error: code = InvalidArgument desc = no"


async def test_a_watch_with_an_invalid_request_is_refused_without_ending_the_stream(
    reader: Reader,
) -> None:
    reader.node_client.follow_error = ApiError(Status.INVALID_ARGUMENT, "too large")
    reader.create()
    assert (await reader.next()).cancel_reason.endswith("too large")
    reader.node_client.follow_error = None
    await reader.created()


@pytest.mark.parametrize("is_created", [False, True])
async def test_closing_the_node_client_ends_the_stream(reader: Reader, is_created: bool) -> None:
    reader.create()
    await reader.quiet()
    watch = reader.node_client.watches[0]
    if is_created:
        watch.accept()
        await reader.next()
    watch.fail(ApiError(Status.UNAVAILABLE, "etcdserver: server stopped"))
    with pytest.raises(ApiError, match="server stopped"):
        await reader.next()


async def test_a_watch_that_no_node_accepts_in_time_ends_the_stream_with_unavailable(
    reader: Reader,
) -> None:
    reader.resources.opening_s_max = 0.005
    reader.create()
    with pytest.raises(ApiError, match=TIMED_OUT) as caught:
        await reader.next()
    assert caught.value.code is Status.UNAVAILABLE


async def test_a_watch_above_the_limit_of_the_nodes_is_refused_without_ending_the_stream(
    reader: Reader,
) -> None:
    reader.resources.opening_s_max = 0.005
    reader.node_client.stale_reason = ApiError(Status.RESOURCE_EXHAUSTED, "too many")
    reader.create(watch_id=7)
    refused = await reader.next()
    assert (refused.watch_id, refused.created, refused.canceled) == (-1, True, True)
    assert refused.cancel_reason == "rpc error: code = ResourceExhausted desc = too many"
    assert reader.node_client.watches[0].is_closed
    reader.resources.opening_s_max = 60.0
    reader.create(watch_id=7)
    await turns()
    reader.node_client.watches[1].accept()
    assert (await reader.next()).watch_id == 7


async def test_an_accepted_watch_does_not_time_out_while_its_client_reads_slowly(
    reader: Reader,
) -> None:
    reader.create()
    await reader.quiet()
    reader.node_client.watches[0].accept()
    assert (await reader.next()).created
    reader.create()
    await turns()
    reader.node_client.watches[1].accept()
    reader.resources.opening_s_max = -1.0
    reader.stream._give_up()
    response = await reader.next()
    assert (response.created, response.canceled) == (True, False)


async def test_the_end_of_a_stream_closes_all_its_watches_at_once(reader: Reader) -> None:
    for _ in range(3):
        reader.create()
    await reader.quiet()
    await reader.close()
    assert reader.node_client.closings == [3]


async def test_permissions_are_checked_concurrently_and_a_denied_watch_uses_no_id(
    reader: Reader,
) -> None:
    node_client = reader.node_client
    node_client.access, node_client.check_gate = object(), asyncio.Event()
    node_client.denials[b"b"] = ApiError(Status.PERMISSION_DENIED, "etcdserver: permission denied")
    node_client.denials[b"c"] = ApiError(Status.UNAUTHENTICATED, "etcdserver: invalid auth token")
    for key in (b"b", b"a", b"c", b"a"):
        reader.create(key)
    await reader.quiet()
    assert (node_client.checks_count, node_client.watches) == (4, [])
    node_client.check_gate.set()
    denied = await reader.next()
    assert (denied.watch_id, denied.created, denied.canceled) == (-1, True, True)
    assert denied.cancel_reason == (
        "rpc error: code = PermissionDenied desc = etcdserver: permission denied"
    )
    await reader.quiet()
    for watch in node_client.watches:
        watch.accept()
    answers = [await reader.next() for _ in range(3)]
    assert [answer.watch_id for answer in answers] == [0, -1, 1]
    assert "code = Unauthenticated desc = etcdserver: inv" in answers[1].cancel_reason


async def test_an_unavailable_permission_check_ends_the_stream_instead_of_the_watch(
    reader: Reader,
) -> None:
    """After the end of a stream, clients open their watches again. They do not retry a single watch
    that was refused.
    """
    reader.node_client.access = object()
    reader.node_client.denials[b"k"] = ApiError(Status.UNAVAILABLE, TIMED_OUT)
    reader.create()
    with pytest.raises(ApiError, match=TIMED_OUT):
        await reader.next()


async def test_the_permission_for_the_smallest_key_is_checked_if_a_watch_has_no_key(
    reader: Reader,
) -> None:
    reader.node_client.access = object()
    reader.node_client.denials[b"\0"] = ApiError(Status.PERMISSION_DENIED, "no")
    reader.create(b"")
    assert (await reader.next()).canceled


@pytest.mark.parametrize("error", [ApiError(Status.INTERNAL, "bad"), ValueError("bad")])
async def test_an_error_in_the_request_stream_ends_the_watch_stream(
    reader: Reader, error: Exception
) -> None:
    await reader.created()
    reader.send(error)
    with pytest.raises(type(error), match="bad"):
        await reader.next()
    assert reader.node_client.watches[0].is_closed


async def test_an_unexpected_exception_while_a_watch_is_created_ends_the_stream(
    reader: Reader, monkeypatch: pytest.MonkeyPatch
) -> None:
    def create(*_: Any) -> None:
        raise ValueError("bad")

    monkeypatch.setattr(stream.WatchStream, "create", create)
    reader.create()
    with pytest.raises(ValueError, match="bad"):
        await reader.next()


async def test_a_stream_stops_reading_requests_while_its_client_reads_no_responses(
    reader: Reader, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise a client that sends requests but reads no responses could fill the memory."""
    monkeypatch.setattr(stream, "RESPONSES_MAX", 3)
    monkeypatch.setattr(service, "REQUESTS_MAX", 2)
    await reader.created()
    for _ in range(20):
        reader.create(b"b", range_end=b"a")
    await turns()
    assert reader._requests.qsize() == 20 - 3 - 1 - 2 - 1
    assert [(await reader.next()).watch_id for _ in range(20)] == [-1] * 20


async def test_permission_checks_are_cancelled_when_their_stream_is_closed(
    reader: Reader, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(service, "REQUESTS_MAX", 2)
    reader.node_client.access, reader.node_client.check_gate = object(), asyncio.Event()
    for _ in range(5):
        reader.create()
    await reader.quiet()
    every = asyncio.all_tasks()
    checks = [task for task in every if "WatchNodeClient.check" in repr(task.get_coro())]
    assert len(checks) == 1 + 2 + 1  # awaited, in the queue, waiting for the queue
    await reader.close()
    await turns()
    assert all(task.cancelled() for task in checks)
