"""Clients that a program drops without close(), and programs with few file descriptors."""

import asyncio
import gc
import os
import subprocess
import sys
import threading
import time
import warnings
from collections.abc import Callable
from typing import Any

import pytest
import zmq

from metastore import Client, aio
from metastore.client.aio.driver_thread import THREAD_NAME
from metastore.client.cluster.status_client import ask_statuses
from metastore.client.errors import ClientClosed
from metastore.client.tests.scripted_watches import WAIT_S
from metastore.transport.protocol.operations import LeaseGrant, LeaseKeepAlive

type ThreadCount = Callable[[str], int]


def descriptors_count() -> int:
    return len(os.listdir("/dev/fd"))


def wait_for(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + WAIT_S
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.001)


@pytest.fixture
def threads() -> ThreadCount:
    """Returns a function that counts the threads with a name. It ignores the threads that earlier
    tests have left."""
    before = set(threading.enumerate())
    return lambda name: sum(thread.name == name for thread in set(threading.enumerate()) - before)


def test_a_garbage_collected_client_releases_its_file_descriptors_and_threads(
    cluster: Any, threads: ThreadCount
) -> None:
    cluster.answers[LeaseGrant] = [0, 3, 0xABCDEF, 60]
    cluster.answers[LeaseKeepAlive] = [0, 3, 60]

    def keep_alives_count() -> int:
        return sum(type(ops[0]) is LeaseKeepAlive for _, ops in cluster.leader.requests)

    def use() -> None:
        client = Client(cluster.leader.address)
        renewed = keep_alives_count() + 1
        client.lease(60).keep_alive()
        wait_for(lambda: keep_alives_count() == renewed)
        client.watch("a")
        client.put("a", "1")

    use()  # opens the descriptors that the process keeps
    gc.collect()
    before = descriptors_count()

    def drop_clients() -> None:
        for _ in range(3):
            use()
        # Repeated, because the thread of a lease may still be busy with a keep-alive.
        wait_for(lambda: gc.collect() >= 0 and descriptors_count() <= before)

    with pytest.warns(ResourceWarning, match="tcp://.* was garbage collected without close"):
        drop_clients()
    wait_for(lambda: not threads("metastore-leases"))


def test_the_garbage_collector_leaves_the_sockets_of_a_dropped_client_to_the_client(
    cluster: Any,
) -> None:
    """If the collector closed them, libzmq could block, and with it every client of the process."""
    client = Client(cluster.leader.address)
    client.put("a", "1")  # opens a session
    sockets = [
        socket
        for connection in client._driver._router.nodes.connections.values()
        for socket in (connection.channel.socket, connection.channel.monitor)
    ]
    cycle: list[Any] = [client]
    cycle.append(cycle)
    del client
    # A collection moves objects that only younger ones refer to behind all others. So the next
    # collection reaches the sockets before the client.
    gc.collect()
    with pytest.warns(ResourceWarning) as caught:  # noqa: PT031
        del sockets, cycle
        gc.collect()
    assert [str(warning.message) for warning in caught] == [
        f"a client of {cluster.leader.client_address} was garbage collected without close()"
    ]
    wait_for(lambda: not cluster.sessions)


def test_a_dropped_client_closes_its_sockets_even_if_warnings_are_errors(cluster: Any) -> None:
    client = Client(cluster.leader.address)
    client.put("a", "1")
    with warnings.catch_warnings(action="error"), pytest.raises(ResourceWarning):
        client._driver.__del__()
    wait_for(lambda: not cluster.sessions)


def test_a_dropped_asyncio_client_ends_its_thread_even_if_warnings_are_errors(
    cluster: Any, threads: ThreadCount
) -> None:
    async def main() -> None:
        client = aio.Client(cluster.leader.address)
        await client.watch("a").get(0.0)
        assert threads(THREAD_NAME)
        with warnings.catch_warnings(action="error"), pytest.raises(ResourceWarning):
            client._bridge.__del__()
        await asyncio.to_thread(wait_for, lambda: not threads(THREAD_NAME))

    asyncio.run(main())


def test_a_dropped_asyncio_client_refuses_calls(cluster: Any, threads: ThreadCount) -> None:
    """The garbage collector can finalize a lock after its client. The lock then makes a call."""

    async def main() -> None:
        client = aio.Client(cluster.leader.address)
        await client.watch("a").get(0.0)
        with pytest.warns(ResourceWarning):
            client._bridge.__del__()
        await asyncio.to_thread(wait_for, lambda: not threads(THREAD_NAME))
        with pytest.raises(ClientClosed):
            await client.put("a", "1")

    asyncio.run(asyncio.wait_for(main(), WAIT_S))


def test_a_client_can_be_closed_after_the_program_destroyed_its_context(cluster: Any) -> None:
    context: zmq.Context[Any] = zmq.Context()
    client = Client(cluster.leader.address, context=context)
    client.put("a", "1")  # opens a session, which the client would close in the cluster
    context.destroy(linger=0)
    client.close()


def test_status_requests_close_their_sockets_if_a_later_one_gets_no_socket(cluster: Any) -> None:
    with zmq.Context() as context:
        context.set(zmq.MAX_SOCKETS, 3)  # for one request and both ends of its monitor
        addresses = [cluster.leader.status_address, "tcp://127.0.0.1:1"]
        first, second = ask_statuses(context, addresses, WAIT_S).values()
        assert (first["state"], second["error"]["code"]) == ("leader", "no_sockets")
        assert not list(context._sockets)


def test_the_pipeline_thread_ends_after_the_last_request_or_with_the_client(
    cluster: Any, threads: ThreadCount
) -> None:
    with Client(cluster.leader.address) as client:
        for _ in range(2):
            assert client.pipeline().put("a", "1").result()
            wait_for(lambda: not threads("metastore-pipeline"))
        cluster.leader.default_act = "ignore"
        client.pipeline().put("a", "1")
        assert threads("metastore-pipeline")
    wait_for(lambda: not threads("metastore-pipeline"))


def test_all_pipelines_of_a_client_share_one_thread(cluster: Any, threads: ThreadCount) -> None:
    cluster.leader.default_act = "ignore"
    with Client(cluster.leader.address) as client:
        pipelines = [client.pipeline() for _ in range(3)]
        for pipeline in pipelines * 3:
            pipeline.put("a", "1")
        assert threads("metastore-pipeline") == 1


def test_a_watch_works_without_another_reference_to_its_client(cluster: Any) -> None:
    watch = Client(cluster.leader.address).watch("a")
    gc.collect()
    assert watch.get(0.01) is None
    assert watch.stale_reason == ""


def test_a_garbage_collected_asyncio_client_with_a_lease_ends_its_thread(
    cluster: Any, threads: ThreadCount
) -> None:
    cluster.answers[LeaseGrant] = [0, 3, 7, 3]

    async def use() -> None:
        client = aio.Client(cluster.leader.address)
        await client.lease(3)
        await client.put("a", "1")

    async def main() -> None:
        await use()
        # Repeated, because the thread may still refer to the client while it delivers a reply.
        while threads(THREAD_NAME):
            gc.collect()
            await asyncio.sleep(0.001)

    # Around the whole run, because an automatic garbage collection can come at any time.
    with pytest.warns(ResourceWarning, match="asyncio client was garbage collected without close"):
        asyncio.run(asyncio.wait_for(main(), WAIT_S))


FEW_DESCRIPTORS = """
import os, resource, sys
from metastore import Client, Unavailable

resource.setrlimit(resource.RLIMIT_NOFILE, (64, 64))
clients = [Client({address!r}, timeout_s=0.1) for _ in range(2)]
opened = []
try:
    while True:
        opened.append(os.open("/dev/null", os.O_RDONLY))
except OSError:
    pass
for left in range(20):
    for make in (lambda: clients[0].put("a", "1"), lambda: Client({address!r})):
        try:
            make()
        except Unavailable as error:
            assert "too few file descriptors left" in str(error), error
        else:
            sys.exit("it was served")
    os.close(opened.pop())
while opened:
    os.close(opened.pop())
clients[1].put("a", "2", timeout_s=10)
"""


@pytest.mark.extended
def test_a_shortage_of_file_descriptors_raises_unavailable(cluster: Any) -> None:
    program = FEW_DESCRIPTORS.format(address=cluster.leader.address)
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (0, "")
    assert cluster.data[b"a"]
