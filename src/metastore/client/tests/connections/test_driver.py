"""Several threads use one client. One of them drives the connections, and the others wait."""

import math
import threading
from typing import Any
from unittest.mock import Mock

from metastore.client.core.system_environment import SocketEnvironment
from metastore.client.tests.scripted_watches import WAIT_S, client_of, put, send_events


def test_a_thread_that_times_out_passes_the_io_on_to_another_waiting_thread(cluster: Any) -> None:
    """This thread drives the connections. Of the two waiting threads, `hurried` has a time limit of
    0.5 s, and `patient` has none."""
    now = [100.0]
    machine = SocketEnvironment(cluster.context)
    machine.now = lambda: now[0]
    seen: list[Any] = []
    with client_of(cluster.leader, environment=machine) as client, client.watch("a") as watch:
        driver = client._driver

        def never() -> bool:
            return False

        hurried = threading.Thread(target=driver.wait, args=(never, now[0] + 0.5), daemon=True)
        patient = threading.Thread(target=lambda: seen.append(watch.get()), daemon=True)
        unstarted = [hurried, patient]

        def is_late_for_the_next() -> bool:
            """Called under the lock after each turn, when a waiting thread was woken to drive."""
            while unstarted:  # only now, so that this thread drives first
                unstarted.pop().start()
            conditions: list[Any] = list(driver._waiting)
            woken = [one for one in conditions if not one._waiters]
            if len(conditions) < 2 or [driver._waiting[one] for one in woken] != [never]:
                return False
            now[0] += 0.5
            return True

        assert driver.wait(is_late_for_the_next, now[0] + WAIT_S)
        hurried.join(WAIT_S)
        send_events(cluster.leader, 3, put(b"a", 3))
        patient.join(WAIT_S)
        assert [event.item.key for event in seen] == [b"a"]


def test_a_call_without_a_time_limit_completes_while_another_thread_does_the_io(
    cluster: Any,
) -> None:
    seen: list[Any] = []
    with client_of(cluster.leader, timeout_s=math.inf) as client:
        client.put("a", "1")
        driver = client._driver
        waiting = threading.Thread(target=lambda: seen.append(client.put("b", "2")), daemon=True)
        cluster.leader.script.append("hold")

        def has_another_that_waits() -> bool:
            if waiting.ident is None:
                waiting.start()
            return bool(driver._waiting and cluster.leader.held)

        assert driver.wait(has_another_that_waits, driver.now() + WAIT_S)
        cluster.leader.release()
        waiting.join(WAIT_S)
        assert len(seen) == 1


def test_a_client_that_expects_no_reply_polls_rarely(simulated: Any) -> None:
    client = simulated.client()
    with client.watch("a") as watch:
        turn = client._driver._turn = Mock(wraps=client._driver._turn)
        assert watch.get(10) is None
    assert turn.call_count < 10 * 8
