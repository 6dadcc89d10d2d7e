"""A client that was copied into a forked process: its calls raise an error and never wait without
end. The client of the parent process still works."""

import asyncio
import os
import signal
from collections.abc import Callable, Coroutine
from typing import Any

import pytest
from line_store import LineStore, election, lock
from scripted_watches import put, send_events
from watching_clients import WAIT_S, client_of, wait_until

from metastore.client import ClientMisused, aio

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")  # fork() beside threads


def refusals_in_child(*uses: Callable[[], object]) -> int:
    """Returns how many of the calls raise ClientMisused in a forked process, or -1 if the process
    does not finish."""
    child = os.fork()
    if child == 0:
        signal.signal(signal.SIGALRM, signal.SIG_DFL)  # removes the inherited handler of pytest
        signal.alarm(int(WAIT_S))
        count = 0
        try:
            for use in uses:
                try:
                    use()
                except ClientMisused:
                    count += 1
        finally:
            os._exit(count)
    return max(-1, os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))


def test_a_client_refuses_calls_in_a_forked_process(cluster: Any) -> None:
    with client_of(cluster.leader) as client:
        client.put("a", "1")
        assert refusals_in_child(lambda: client.get("a")) == 1
        assert refusals_in_child(client.close) == 0  # does not touch the parent's sockets
        assert client.get("a") is not None


def test_a_watch_refuses_reads_in_a_forked_process_even_if_an_event_has_arrived(
    cluster: Any,
) -> None:
    with client_of(cluster.leader) as client, client.watch("a") as watch:
        send_events(cluster.leader, 3, put(b"a", 3))
        wait_until(client, watch._stream.has_news)
        assert refusals_in_child(watch.get) == 1
        assert watch.get(0.0) is not None


def test_an_asyncio_client_refuses_calls_in_a_forked_process_but_can_be_closed(
    cluster: Any,
) -> None:
    client = aio.Client(cluster.leader.client_address)
    watch = client.watch("a")

    async def use() -> None:
        assert await watch.get(0.0) is None
        await client.put("a", "1")

    async def look() -> None:
        await watch.get()

    def running(body: Callable[[], Coroutine[Any, Any, None]]) -> Callable[[], None]:
        return lambda: asyncio.run(body())

    running(use)()
    assert refusals_in_child(running(use), running(look), running(client.close)) == 2
    running(client.close)()


def test_locks_elections_and_leases_refuse_queries_in_a_forked_process(store: LineStore) -> None:
    """The child does not renew the lease, and the parent can release the lock at any time."""
    held, chief = lock(store), election(store)
    held.acquire()
    chief.campaign("a")
    lease = store.leases[0]
    uses = [held.check, chief.check, lease.check]
    uses += [lambda: held.is_held, lambda: chief.is_leader, lambda: lease.is_alive]
    assert refusals_in_child(*uses) == len(uses)
    assert held.is_held
