"""Requests on watch streams: permissions, limits, and errors."""

import asyncio
from typing import Any

import pytest

from metastore.etcd.calls import ApiError, Status
from metastore.etcd.failures import TIMED_OUT
from metastore.etcd.services.watch import service
from metastore.etcd.tests.services.watch_link import Reader, turns


async def test_permissions_are_checked_concurrently_and_a_denied_watch_uses_no_id(
    reader: Reader,
) -> None:
    link = reader.link
    link.access, link.check_gate = object(), asyncio.Event()
    link.denials[b"b"] = ApiError(Status.PERMISSION_DENIED, "etcdserver: permission denied")
    link.denials[b"c"] = ApiError(Status.UNAUTHENTICATED, "etcdserver: invalid auth token")
    for key in (b"b", b"a", b"c", b"a"):
        reader.create(key)
    await reader.quiet()
    assert (link.checks_count, link.watches) == (4, [])
    link.check_gate.set()
    denied = await reader.next()
    assert (denied.watch_id, denied.created, denied.canceled) == (-1, True, True)
    assert denied.cancel_reason == (
        "rpc error: code = PermissionDenied desc = etcdserver: permission denied"
    )
    await reader.quiet()
    for watch in link.watches:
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
    reader.link.access = object()
    reader.link.denials[b"k"] = ApiError(Status.UNAVAILABLE, TIMED_OUT)
    reader.create()
    with pytest.raises(ApiError, match=TIMED_OUT):
        await reader.next()


async def test_the_permission_for_the_smallest_key_is_checked_if_a_watch_has_no_key(
    reader: Reader,
) -> None:
    reader.link.access = object()
    reader.link.denials[b"\0"] = ApiError(Status.PERMISSION_DENIED, "no")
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
    assert reader.link.watches[0].is_closed


async def test_an_unexpected_exception_while_a_watch_is_created_ends_the_stream(
    reader: Reader, monkeypatch: pytest.MonkeyPatch
) -> None:
    def create(*_: Any) -> None:
        raise ValueError("bad")

    monkeypatch.setattr(service.WatchStream, "create", create)
    reader.create()
    with pytest.raises(ValueError, match="bad"):
        await reader.next()


async def test_a_stream_stops_reading_requests_while_its_client_reads_no_responses(
    reader: Reader, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise a client that sends requests but reads no responses could fill the memory."""
    monkeypatch.setattr(service, "ANSWERS_MAX", 3)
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
    reader.link.access, reader.link.check_gate = object(), asyncio.Event()
    for _ in range(5):
        reader.create()
    await reader.quiet()
    every = asyncio.all_tasks()
    checks = [task for task in every if "WatchLink.check" in repr(task.get_coro())]
    assert len(checks) == 1 + 2 + 1  # awaited, in the queue, waiting for the queue
    await reader.close()
    await turns()
    assert all(task.cancelled() for task in checks)
