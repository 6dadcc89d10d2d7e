"""An application's test freezes the time with freezegun, while the nodes keep the real time."""

import threading
from typing import Any

import pytest

from metastore import Client, Unavailable
from metastore.testing import Clock, LocalCluster
from metastore.testing.waiting import WAIT_S, eventually

pytestmark = pytest.mark.metastore(nodes=1)


def freeze_time(date: str = "2020-01-01") -> Any:
    import freezegun  # not installed for the default tier, which also collects this module

    return freezegun.freeze_time(date)


@pytest.mark.parametrize("date", ["2020-01-01", "2090-01-01"])
def test_a_delayed_message_is_delivered_on_time(metastore_store: Client, date: str) -> None:
    queue = metastore_store.queue("mails")
    delivered_at = []
    with freeze_time(date), Clock() as clock:
        queue.consume(lambda _: delivered_at.append(clock.now))
        message_id = queue.put("", delay_s=5.5 * 3600)
        assert [message.id for message in queue.messages("delayed")] == [message_id]
        clock.advance(23 * 3600)
    assert [moment.hour for moment in delivered_at] == [5]


def test_status_requests_time_out(metastore_cluster: LocalCluster) -> None:
    store = metastore_cluster.client()
    store.admin.known_nodes()
    metastore_cluster.pause(1)
    with freeze_time():
        assert store.admin.status(timeout_s=0.1)[1].state == "unreachable"
    with freeze_time(), pytest.raises(Unavailable):
        store.get_raft_status(timeout_s=0.1)


def test_stopping_a_busy_consumer_times_out(metastore_store: Client) -> None:
    started = threading.Event()
    released = threading.Event()

    def work(_message: object) -> None:
        started.set()
        released.wait(WAIT_S)

    queue = metastore_store.queue("mails")
    queue.put("")
    with freeze_time(), queue.consume(work) as consumer:
        assert started.wait(WAIT_S)
        assert not consumer.stop(timeout_s=0.01)
        released.set()


def test_waiting_for_a_condition_times_out() -> None:
    with freeze_time(), pytest.raises(TimeoutError):
        eventually("nothing", lambda: False, timeout_s=0.01)
