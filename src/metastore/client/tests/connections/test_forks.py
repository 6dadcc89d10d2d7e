"""A client in a forked process has its own connections and session, and leaves those of the parent
alone. integration/clients/test_forked_programs.py has whole programs."""

import asyncio
import os
import signal
import traceback
from collections.abc import Callable
from typing import Any

import pytest
import zmq

from metastore import ClientClosed, ClientMisused, aio
from metastore.client.tests.scripted_watches import (
    WAIT_S,
    client_of,
    keys,
    put,
    send_events,
    wait_until,
    watches,
)
from metastore.transport.protocol.operations import SessionClose

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")  # fork() beside threads


def in_child(body: Callable[[], object], meanwhile: Callable[[], object] = lambda: None) -> None:
    """Runs `body` in a forked process, and `meanwhile` in this one."""
    child = os.fork()
    if child == 0:
        signal.signal(signal.SIGALRM, signal.SIG_DFL)  # removes the inherited handler of pytest
        signal.alarm(int(WAIT_S))
        try:
            body()
        except BaseException:
            os.write(2, traceback.format_exc().encode())
            os._exit(1)
        os._exit(0)
    try:
        meanwhile()
    finally:
        assert os.waitpid(child, 0)[1] == 0


@pytest.mark.extended
def test_a_child_writes_in_its_own_session_although_the_client_was_locked(cluster: Any) -> None:
    def use() -> None:
        client.put("a", "child")
        client.close()

    with zmq.Context() as context, client_of(cluster.leader, context=context) as client:
        client.put("a", "before")
        with client._driver._lock:  # as if another thread were in a call
            in_child(use)
        in_child(client.close)
        client.put("a", "after")
        assert [operation.value for operation in cluster.applied] == [b"before", b"child", b"after"]
        parent, child, parent_again = (header.session for header in cluster.leader.headers)
        assert parent == parent_again != child
        assert SessionClose(parent) not in cluster.session_changes

    def use_closed() -> None:
        with pytest.raises(ClientClosed):
            client.get("a")

    in_child(use_closed)


@pytest.mark.extended
def test_a_watch_continues_in_both_processes_with_the_first_unread_event(cluster: Any) -> None:
    node = cluster.leader

    def read() -> None:
        assert keys(watch, 2) == [b"b", b"c"]
        watch.close()

    def serve() -> None:
        node.wait_for(lambda: len(watches(node)) == 2)
        assert watches(node)[1].start_revision == 4
        send_events(node, 4, put(b"c", 4))

    with client_of(node) as client, client.watch("a", "z") as watch:
        send_events(node, 3, put(b"a", 3), put(b"b", 3))
        assert keys(watch, 1) == [b"a"]
        send_events(node, 4, put(b"c", 4))
        wait_until(client, watch._watch_state.has_updates)
        in_child(read, serve)
        assert keys(watch, 2) == [b"b", b"c"]


@pytest.mark.extended
def test_a_child_neither_sends_nor_waits_for_the_requests_of_a_pipeline(cluster: Any) -> None:
    def use() -> None:
        for refused in (held.result, held.exception, pipeline.finish, lambda: pipeline.get("a")):
            with pytest.raises(ClientMisused, match="before a fork"):
                refused()
        assert ended.result() is None
        assert client.get("a") is None

    with client_of(cluster.leader) as client, client.pipeline() as pipeline:
        ended = pipeline.get("a")
        ended.result()
        cluster.leader.script.append("hold")
        held = pipeline.put("a", "1")
        cluster.leader.wait_for(lambda: bool(cluster.leader.held))
        in_child(use)
        cluster.leader.release()


@pytest.mark.extended
def test_an_asyncio_client_and_its_watch_work_in_the_loop_of_a_child(cluster: Any) -> None:
    node = cluster.leader

    def serve() -> None:
        node.wait_for(lambda: len(watches(node)) == 2)
        send_events(node, 3, put(b"a", 3))

    async def main() -> None:
        async with aio.Client(node.address) as client, client.watch("a") as watch:

            async def use() -> None:
                assert await watch.get() is not None
                await client.put("a", "child")
                await client.close()

            await client.put("b", "before")
            in_child(lambda: asyncio.run(use()), serve)
            in_child(lambda: asyncio.run(client.close()))
            await client.put("b", "after")

    asyncio.run(main())
    assert [operation.value for operation in cluster.applied] == [b"before", b"child", b"after"]
