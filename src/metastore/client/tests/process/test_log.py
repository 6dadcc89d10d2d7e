"""A logging handler that blocks delays the log, but neither a renewal nor the report of a loss."""

import asyncio
import gc
import logging
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from metastore import Client, LeaseLost, aio
from metastore.client.process import log
from metastore.client.tests.fake_cluster import use_real_state
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually

WAIT_S = 10


class StalledHandler(logging.Handler):
    """Blocks like a handler whose log server cannot be reached."""

    def __init__(self) -> None:
        super().__init__()
        self.records: list[logging.LogRecord] = []
        self.threads: list[str] = []
        self.is_entered, self.is_healed = threading.Event(), threading.Event()

    def emit(self, record: logging.LogRecord) -> None:
        self.threads.append(threading.current_thread().name)
        self.is_entered.set()
        self.is_healed.wait(2 * WAIT_S)
        self.records.append(record)

    def heal(self, count: int) -> list[str]:
        assert not self.records, "a caller has waited for the handler"
        self.is_healed.set()
        eventually("the records arrive", lambda: len(self.records) >= count, WAIT_S)
        return [record.getMessage() for record in self.records]


@pytest.fixture
def stalled() -> Iterator[StalledHandler]:
    gc.collect()  # so that no leftover of an earlier test is logged here
    logger, handler = logging.getLogger("metastore.client"), StalledHandler()
    logger.addHandler(handler)
    yield handler
    logger.removeHandler(handler)
    handler.is_healed.set()


def test_a_lease_is_renewed_while_a_caller_is_stalled_in_the_log(
    cluster: Any, stalled: StalledHandler, caplog: pytest.LogCaptureFixture
) -> None:
    use_real_state(cluster)
    caplog.set_level("INFO", "metastore.client")
    with Client(cluster.leader.address) as client, ThreadPoolExecutor(1, "caller") as pool:
        reading = pool.submit(client.get, "a")
        assert stalled.is_entered.wait(WAIT_S)
        with client.lock("a", ttl_s=3) as held:
            time.sleep(4)
            held.check()
        assert not reading.done()
        assert stalled.heal(1)[0].startswith("leader found")
    assert (stalled.threads, stalled.records[0].funcName) == (["caller_0"], "on_leader")


@pytest.mark.extended
def test_a_lease_is_renewed_after_its_thread_has_logged_a_lost_node(
    stalled: StalledHandler, caplog: pytest.LogCaptureFixture
) -> None:
    with LocalCluster(1) as cluster, cluster.client().lock("a", ttl_s=6) as held:
        caplog.set_level("INFO", "metastore.client")
        cluster.restart(1)
        assert stalled.is_entered.wait(WAIT_S)
        time.sleep(6)
        assert held.is_held
        assert stalled.heal(1)[0].startswith("node lost")


def test_every_loss_is_signalled_while_the_log_is_stalled(
    cluster: Any, stalled: StalledHandler
) -> None:
    use_real_state(cluster)
    lost = {name: threading.Event() for name in "abc"}
    with Client(cluster.leader.address) as client:
        for name, event in lost.items():
            client.lock(name, ttl_s=3, on_lost=event.set).acquire()
        client.delete("_locks/", prefix=True)
        assert all(event.wait(WAIT_S) for event in lost.values())
        assert stalled.heal(3) == [f"this process has lost the lock {name!r}" for name in lost]
    record = stalled.records[0]
    assert (record.threadName, record.funcName) == ("metastore-leases", "_log_loss")
    assert record.exc_info is not None
    assert record.exc_info[0] is LeaseLost


def test_an_asyncio_client_works_while_the_log_is_stalled(
    cluster: Any, stalled: StalledHandler, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        lost = asyncio.Event()
        async with aio.Client(cluster.leader.address) as client:
            await client.lock("a", ttl_s=3, on_lost=lost.set).acquire()
            await client.delete("_locks/", prefix=True)
            await asyncio.wait_for(lost.wait(), WAIT_S)

    use_real_state(cluster)
    caplog.set_level("INFO", "metastore.client")
    asyncio.run(main())
    assert len(stalled.heal(2)) == 2


def test_close_waits_for_the_records_of_the_lease_thread(
    cluster: Any, stalled: StalledHandler, monkeypatch: pytest.MonkeyPatch
) -> None:
    use_real_state(cluster)
    monkeypatch.setattr(log, "FLUSH_S_MAX", WAIT_S)
    with Client(cluster.leader.address) as client:
        client.lock("a", ttl_s=3).acquire()
        client.delete("_locks/", prefix=True)
        assert stalled.is_entered.wait(WAIT_S)
        threading.Timer(0.3, stalled.is_healed.set).start()
    assert len(stalled.records) == 1


def test_a_full_backlog_drops_its_oldest_records(stalled: StalledHandler) -> None:
    def work() -> None:
        log.LOG.warning("first")
        stalled.is_entered.wait(WAIT_S)
        for number in range(log.RECORDS_MAX + 5):
            log.LOG.warning("%d", number)

    thread = log.ShieldedThread(target=work)
    thread.start()
    thread.join()
    _, *kept = stalled.heal(1 + log.RECORDS_MAX)
    assert list(map(int, kept)) == list(range(5, log.RECORDS_MAX + 5))


def test_a_handler_that_raises_does_not_lose_a_record_that_was_handed_over(
    stalled: StalledHandler, capsys: pytest.CaptureFixture[str]
) -> None:
    def work() -> None:
        log.LOG.warning("failed: name=%r", "a")
        log.flush()

    stalled.addFilter(lambda _: bool(int("x")))
    thread = log.ShieldedThread(target=work)
    thread.start()
    thread.join()
    assert "failed: name='a' (the application's logging failed: " in capsys.readouterr().err
