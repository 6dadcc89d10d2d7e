"""Workers keep taking messages after an older copy has replaced their store."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from queue import SimpleQueue

import pytest

from integration.jobs.job_runs import WAIT_S
from integration.jobs.test_prefetcher_watches import Worker
from integration.support.older_copies import make_older_copy, return_to_copy
from metastore import Client
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually


def wait_until_idle(worker: Client, revision: int) -> None:
    """Waits until the worker watches for the changes after `revision`."""

    def is_watching() -> bool:
        watches = list(worker._driver._router.watching.watches)
        return any(watch.is_current and watch.next_revision > revision for watch in watches)

    eventually("the worker waits for messages", is_watching, WAIT_S)


@pytest.mark.parametrize("copy_has_lease", [False, True])
def test_a_prefetcher_continues(
    node: LocalCluster, first: Client, second: Client, tmp_path: Path, copy_has_lease: bool
) -> None:
    copy = tmp_path / "copy"
    if not copy_has_lease:
        make_older_copy(node, copy)
    with closing(Worker(first)) as worker:
        if copy_has_lease:
            make_older_copy(node, copy)
        second.queue("a").put("before")
        worker.finish(worker.receive())
        wait_until_idle(first, second.range("a").revision)
        return_to_copy(node, copy)
        second.queue("a").put("after")
        assert worker.receive().text == "after"


def test_a_consumer_whose_lease_is_in_the_copy_continues(
    node: LocalCluster, first: Client, second: Client, tmp_path: Path
) -> None:
    received = SimpleQueue[str]()
    queue = second.queue("a")
    with first.queue("a", ttl_s=600).consume(lambda message: received.put(message.text)):
        wait_until_idle(first, 0)
        make_older_copy(node, tmp_path / "copy")
        queue.put("before")
        assert received.get(timeout=WAIT_S) == "before"
        eventually("the message is acknowledged", lambda: queue.count() == 0)
        wait_until_idle(first, second.range("a").revision)
        return_to_copy(node, tmp_path / "copy")
        queue.put("after")
        assert received.get(timeout=WAIT_S) == "after"


def test_a_waiting_take_continues(
    node: LocalCluster, first: Client, second: Client, tmp_path: Path
) -> None:
    make_older_copy(node, tmp_path / "copy")
    with ThreadPoolExecutor() as threads, first:  # closing the client ends the wait
        taken = threads.submit(first.queue("a").take)
        wait_until_idle(first, second.range("a").revision)
        return_to_copy(node, tmp_path / "copy")
        second.queue("a").put("after")
        assert taken.result(WAIT_S).text == "after"
