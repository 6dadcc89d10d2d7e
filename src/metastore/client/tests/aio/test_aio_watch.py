"""Watches of the asyncio client: events arrive in order, and a cancelled reader loses none."""

import asyncio
from typing import Any

import pytest

from metastore import ClientClosed, ClientMisused, Compacted, Unavailable, aio, ops
from metastore.client.connections import watch_manager
from metastore.client.connections.watch_state import CREDIT_FRAMES
from metastore.client.tests.aio_running import WAIT_S, eventually, run
from metastore.client.tests.scripted_watches import put, send_events, watches
from metastore.client.watch import Feed
from metastore.transport.protocol import envelope
from metastore.transport.protocol.operations import LeaseKeepAlive, Put


def test_a_watch_yields_events_and_ends_when_it_is_closed(cluster: Any) -> None:
    node = cluster.leader

    async def body(client: aio.Client) -> None:
        watch = client.watch("a", "z")
        seen: list[bytes] = []

        async def read() -> None:
            async for event in watch:
                seen.append(event.item.key)

        reader = asyncio.create_task(read())
        await eventually(lambda: len(watches(node)) == 1)
        send_events(node, 2, put(b"b", 2), put(b"c", 2))
        await eventually(lambda: seen == [b"b", b"c"])
        assert watch.revision == 2
        await watch.close()
        await watch.close()
        async with asyncio.timeout(WAIT_S):
            await reader
        await eventually(lambda: isinstance(node.watch_frames[-1], envelope.Cancel))

    run(cluster, body)


def test_an_asyncio_watch_omits_changes_that_the_client_has_already_seen_in_a_reply(
    cluster: Any,
) -> None:
    node = cluster.leader

    async def body(client: aio.Client) -> None:
        known = (await client.put("a", "old")).revision
        cluster.revision = known - 1
        async with client.watch("a") as watch:
            send_events(node, known, put(b"a", known))
            send_events(node, known + 1, put(b"a", known + 1))
            event = await watch.get(WAIT_S)
            assert event is not None
            assert event.item.mod_revision == known + 1

    run(cluster, body)


def test_calls_wait_until_an_earlier_watch_is_accepted_but_keep_alives_do_not(cluster: Any) -> None:
    node = cluster.leader
    node.answers_watches = False
    cluster.answers[LeaseKeepAlive] = [0, 1, 10]

    async def body(client: aio.Client) -> None:
        await client.put("a", "1")
        watch = client.watch("a")
        calls = [asyncio.create_task(call) for call in (client.put("a", "2"), client.get("a"))]
        await asyncio.sleep(0)  # until both calls were made
        await client.batch([ops.lease_keep_alive(7)])
        await eventually(lambda: len(watches(node)) == 1)  # the keep-alive can overtake the watch
        assert [type(operations[0]) for _, operations in node.requests] == [
            Put,
            LeaseKeepAlive,
        ]
        node.push(envelope.Watched(watches(node)[0].request_id, 1).encode())
        await asyncio.gather(*calls)
        await watch.close()

    run(cluster, body)


def cancels_count(node: Any) -> int:
    return sum(isinstance(frame, envelope.Cancel) for frame in node.watch_frames)


def test_a_watch_that_no_node_accepts_fails_and_delays_calls_only_for_a_while(
    cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watch_manager, "DELAY_S_MAX", 0.05)
    cluster.leader.answers_watches = False

    async def body(client: aio.Client) -> None:
        watch, *others = [client.watch("a") for _ in range(5)]
        await client.put("a", "1")
        # The call has waited for all watches at the same time, not for one after the other.
        assert len({each._watch_state.delays_since for each in (watch, *others)}) == 1
        await eventually(lambda: cancels_count(cluster.leader) == 5)
        with pytest.raises(Unavailable, match="no node accepted the watch"):
            await watch.get(0.0)
        cluster.leader.answers_watches = True
        assert await watch.get(0.0) is None  # the next use begins the watch again

    run(cluster, body)


def test_cancelling_the_first_read_does_not_end_a_watch(cluster: Any) -> None:
    node = cluster.leader
    node.answers_watches = False

    async def body(client: aio.Client) -> None:
        watch = client.watch("a")
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(watch.get(), 0.01)
        await eventually(lambda: len(watches(node)) == 1)
        node.push(envelope.Watched(watches(node)[0].request_id, 1).encode())
        send_events(node, 2, put(b"a", 2))
        await eventually(watch._has_updates)
        async with watch:
            assert watch.revision == 1  # the event is still unread
            event = await watch.get(WAIT_S)
            assert event is not None
            assert event.item.mod_revision == 2

    run(cluster, body)


def test_cancelling_the_beginning_of_a_block_closes_its_watch(cluster: Any) -> None:
    node = cluster.leader
    node.answers_watches = False

    async def body(client: aio.Client) -> None:
        watch = client.watch("a")
        entering = asyncio.create_task(watch.__aenter__())
        await asyncio.sleep(0)  # a task that is cancelled before its start runs no code at all
        await eventually(lambda: len(watches(node)) == 1)
        entering.cancel()
        await asyncio.wait([entering])
        assert watch._was_closed()

    run(cluster, body)


def test_a_watch_resumes_after_a_broken_connection_and_yields_revisions(cluster: Any) -> None:
    node = cluster.leader

    async def body(client: aio.Client) -> None:
        async with client.watch("a", "z", progress=True) as watch:
            revisions = watch.revisions()
            send_events(node, 2, put(b"b", 2), put(b"c", 2))
            first = await anext(revisions)
            assert (first.revision, len(first.events)) == (2, 2)
            node.break_connections()
            await eventually(lambda: len(watches(node)) == 2)
            assert watches(node)[1].start_revision == 3
            await watch.ask_progress()
            await eventually(lambda: isinstance(node.watch_frames[-1], envelope.ProgressRequest))
            node.push(envelope.Events(watches(node)[1].request_id, 7, b"").encode())
            assert (await anext(revisions)).revision == 7

    run(cluster, body)


def test_a_cancelled_reader_loses_no_event(cluster: Any) -> None:
    node = cluster.leader

    async def body(client: aio.Client) -> None:
        async with client.watch("a", "z") as watch:
            reader = asyncio.create_task(watch.get())
            await asyncio.sleep(0)
            reader.cancel()
            assert await watch.get(0.0) is None
            send_events(node, 2, put(b"b", 2), put(b"c", 2))
            found = [await watch.get(WAIT_S) for _ in range(2)]
            assert [event.item.key for event in found if event] == [b"b", b"c"]

    run(cluster, body)


def test_a_read_with_a_zero_timeout_returns_an_event_that_has_arrived(cluster: Any) -> None:
    node = cluster.leader

    async def body(client: aio.Client) -> None:
        async with client.watch("a") as watch:
            assert await watch.get(0.0) is None
            send_events(node, 2, put(b"a", 2))
            await eventually(lambda: bool(watch._inbox.batches))
            assert Feed(watch).has_updates()
            event = await watch.get(0.0)
            assert event is not None
            assert event.item.mod_revision == 2

    run(cluster, body)


def test_a_compacted_asyncio_watch_delivers_earlier_events_before_it_raises_compacted(
    cluster: Any,
) -> None:
    node = cluster.leader

    async def body(client: aio.Client) -> None:
        async with client.watch("a", start_revision=3) as watch:
            send_events(node, 4, put(b"a", 4))
            send_events(node, 5, put(b"a", 5))
            node.push(envelope.Canceled(watches(node)[-1].request_id, 9, "compacted").encode())
            await eventually(lambda: watch._inbox.error is not None)
            assert [(await anext(watch)).item.mod_revision for _ in range(2)] == [4, 5]
            for _ in range(2):
                with pytest.raises(Compacted, match="9"):
                    await watch.get(WAIT_S)

    run(cluster, body)


def test_a_watch_that_no_node_accepts_raises_unavailable_and_is_cancelled(cluster: Any) -> None:
    node = cluster.leader
    node.answers_watches = False

    async def body(client: aio.Client) -> None:
        watch = client.watch("a", timeout_s=0.1)
        for reader in [asyncio.create_task(watch.get()) for _ in range(2)]:
            with pytest.raises(Unavailable, match="no node is serving the watch"):
                await reader
        await eventually(lambda: isinstance(node.watch_frames[-1], envelope.Cancel))

    run(cluster, body)


def test_a_waiting_reader_gets_unavailable_once_when_the_client_is_closed(cluster: Any) -> None:
    async def body(client: aio.Client) -> None:
        async with client.watch("a") as watch, client.watch("b") as unread:
            reader = asyncio.create_task(watch.get())
            await asyncio.sleep(0)  # until the reader waits
            await client.close()
            with pytest.raises(Unavailable):
                await reader
            for one in (watch, unread):
                with pytest.raises(ClientClosed):
                    await one.get()

    run(cluster, body)


def test_a_garbage_collected_watch_is_cancelled_at_the_node(cluster: Any) -> None:
    node = cluster.leader

    async def body(client: aio.Client) -> None:
        async def take_one() -> None:
            async for _ in client.watch("a", "z"):
                break

        reader = asyncio.create_task(take_one())
        await eventually(lambda: len(watches(node)) == 1)
        send_events(node, 2, put(b"b", 2))
        await reader
        del reader
        assert not client._bridge._subscribers
        await eventually(lambda: isinstance(node.watch_frames[-1], envelope.Cancel))

    run(cluster, body)


def test_a_watch_cannot_be_used_in_another_event_loop(cluster: Any) -> None:
    client = aio.Client(cluster.leader.address)
    watch = client.watch("a")

    async def look() -> None:
        await watch.get(0.0)

    asyncio.run(look())
    with pytest.raises(ClientMisused, match="belongs to another event loop"):
        asyncio.run(look())
    asyncio.run(client.close())


def test_the_driver_thread_checks_nothing_for_a_waiting_reader(cluster: Any) -> None:
    async def body(client: Any) -> None:
        async with client.watch("a") as watch:
            reader = asyncio.create_task(watch.get())
            await client.get("a")
            assert not client._bridge._driving._waits
        assert await reader is None

    run(cluster, body)


def test_a_watch_that_is_not_read_buffers_a_limited_number_of_batches(cluster: Any) -> None:
    node = cluster.leader

    async def credits_count(client: aio.Client) -> int:
        await client.get("a")  # the request follows all credit so far
        return sum(isinstance(frame, envelope.Credit) for frame in node.watch_frames)

    async def body(client: aio.Client) -> None:
        async with client.watch("a", progress=True) as watch:
            batches = watch._inbox.batches
            for revision in range(2, 2 + CREDIT_FRAMES):
                send_events(node, revision, put(b"a", revision))
            send_events(node, 100)
            await eventually(lambda: len(batches) == CREDIT_FRAMES + 1)
            send_events(node, 101)
            await eventually(lambda: batches[-1].revision == 101)
            assert len(batches) == CREDIT_FRAMES + 1
            assert await credits_count(client) == 0
            for _ in range(CREDIT_FRAMES):
                await anext(watch)
            assert await credits_count(client) == 2

    run(cluster, body)


def test_a_closed_asyncio_watch_discards_the_rest_of_a_revision(cluster: Any) -> None:
    async def body(client: aio.Client) -> None:
        async with client.watch("a", "z") as watch:
            send_events(cluster.leader, 2, put(b"b", 2), put(b"c", 2))
            await anext(watch)
        assert not watch.is_current
        assert await watch.get() is None

    run(cluster, body)
