"""One connection: its send queue, and when its node counts as silent."""

import threading
import time
from collections.abc import Iterator
from typing import Any

import pytest

from metastore import Client, PutResult
from metastore.client.connections import health, pool, routing
from metastore.client.connections.connection import FRAMES_MAX, Connection
from metastore.client.connections.health import PING_TIMEOUT_S, SILENCE_S_MAX, Health
from metastore.client.connections.request import PendingRequest
from metastore.client.core.system_environment import SocketEnvironment
from metastore.client.tests.fake_node import FakeNode
from metastore.client.tests.scripted_watches import keys, put, send_events, watches
from metastore.transport.protocol import envelope, schema
from metastore.transport.protocol.envelope import ReadLevel

WAIT_S = 10.0  # for an event that must happen; a passing test never waits that long
READ = [schema.range_(b"a")]


class Clock:
    """The clock of the connection, which the test sets."""

    def __init__(self) -> None:
        self.now = 100.0


@pytest.fixture
def clock() -> Clock:
    return Clock()


def connect(cluster: Any, clock: Clock) -> Connection:
    address = cluster.leader.client_address
    return Connection(
        SocketEnvironment(cluster.context).connect(address, None), address, lambda: clock.now
    )


@pytest.fixture
def asked(cluster: Any, clock: Clock) -> Iterator[Connection]:
    """A connection on which a read was just sent. The node never answers this read."""
    cluster.leader.default_act = "ignore"
    made = connect(cluster, clock)
    clock.now += 1.0
    made.queue(1, PendingRequest(READ, ReadLevel.LINEARIZABLE, clock.now + 60))
    made.send_queued()
    yield made
    made.close()


def hear(of: Connection) -> None:
    """Receives the next message of the node."""
    channel: Any = of.channel
    assert channel.socket.poll(int(WAIT_S * 1000))
    assert list(of.receive())


def test_an_unanswered_request_alone_causes_a_ping_but_does_not_make_a_node_silent(
    asked: Connection, clock: Clock
) -> None:
    assert asked.health(clock.now + SILENCE_S_MAX) is not Health.NEEDS_PING
    assert asked.health(clock.now + SILENCE_S_MAX + 0.1) is Health.NEEDS_PING
    assert not asked.is_unresponsive(clock.now + 100 * SILENCE_S_MAX)


def test_a_node_that_does_not_answer_the_greeting_is_silent(
    asked: Connection, clock: Clock
) -> None:
    clock.now += SILENCE_S_MAX + 0.1
    asked.send_hello(2, 0)
    asked.send_queued()
    assert asked.health(clock.now + 0.1) is not Health.NEEDS_PING, (
        "a pending HELLO must not cause another one"
    )
    assert not asked.is_unresponsive(clock.now + PING_TIMEOUT_S)
    assert asked.is_unresponsive(clock.now + PING_TIMEOUT_S + 0.1)


def test_an_answered_greeting_restarts_the_time_until_a_node_needs_a_ping(
    asked: Connection, clock: Clock
) -> None:
    clock.now += SILENCE_S_MAX + 0.1
    asked.send_hello(2, 0)
    asked.send_queued()
    clock.now += PING_TIMEOUT_S + 0.1
    hear(asked)
    assert not asked.is_unresponsive(clock.now + 100 * SILENCE_S_MAX)
    assert asked.health(clock.now + SILENCE_S_MAX) is not Health.NEEDS_PING
    assert asked.health(clock.now + SILENCE_S_MAX + 0.1) is Health.NEEDS_PING


def test_a_greeting_without_a_pending_request_has_the_time_limit_of_a_request(
    cluster: Any, clock: Clock
) -> None:
    cluster.leader.answers_greetings = False
    made = connect(cluster, clock)
    clock.now += 1.0
    made.send_hello(1, 0)
    made.send_queued()
    assert PING_TIMEOUT_S < SILENCE_S_MAX
    assert not made.is_unresponsive(clock.now + SILENCE_S_MAX)
    assert made.is_unresponsive(clock.now + SILENCE_S_MAX + 0.1)
    made.close()


def test_a_second_greeting_does_not_extend_the_time_limit_of_the_first(
    asked: Connection, clock: Clock
) -> None:
    clock.now += SILENCE_S_MAX
    asked.send_hello(2, 0)
    clock.now += PING_TIMEOUT_S
    asked.send_hello(3, 0)
    assert asked.is_unresponsive(clock.now + 0.1)


def in_background(work: Any) -> threading.Thread:
    thread = threading.Thread(target=work)
    thread.start()
    return thread


def join(thread: threading.Thread) -> None:
    thread.join(WAIT_S)
    assert not thread.is_alive()


def wait_for_greetings(node: FakeNode, more: int) -> None:
    """Waits until the node has received `more` further greetings."""
    wanted = node.hellos_count + more
    node.wait_for(lambda: node.hellos_count >= wanted)


def test_a_slow_request_is_not_sent_again_while_the_node_answers_greetings(
    cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(health, "SILENCE_S_MAX", 0.05)
    monkeypatch.setattr(routing, "SILENCE_S_MAX", 0.05)
    monkeypatch.setattr(health, "PING_TIMEOUT_S", WAIT_S)  # however slow the node's thread is
    node = cluster.leader
    node.script.append("hold")
    with Client(node.address, timeout_s=WAIT_S) as client:
        reader = in_background(lambda: client.get("a"))
        node.wait_for(lambda: len(node.held) == 1)
        wait_for_greetings(node, 3)
        node.release()
        join(reader)
    assert len(node.requests) == 1


@pytest.fixture
def short_silence_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(health, "SILENCE_S_MAX", 0.05)
    monkeypatch.setattr(health, "PING_TIMEOUT_S", 0.05)
    monkeypatch.setattr(routing, "SILENCE_S_MAX", 0.05)


def fall_silent(cluster: Any, client: Client) -> None:
    """Stops all answers of node 1, which the client uses as the leader. Node 2 becomes leader."""
    client.put("a", "1")
    assert client.admin.known_nodes()
    cluster[1].default_act = "ignore"
    cluster[1].answers_greetings = False
    cluster.leader_id = 2


@pytest.mark.parametrize("level", ["linearizable", "local"])
@pytest.mark.usefixtures("short_silence_limit")
def test_reads_move_to_another_node_if_a_node_stops_answering(
    make_cluster: Any, level: str
) -> None:
    cluster = make_cluster(2, leader_id=1)
    with Client(cluster[1].address) as client:
        fall_silent(cluster, client)
        assert client.get("a", level=level) is not None


@pytest.mark.usefixtures("short_silence_limit")
def test_a_session_write_moves_to_another_node_if_a_node_stops_answering(make_cluster: Any) -> None:
    cluster = make_cluster(2, leader_id=1)
    with Client(cluster[1].address) as client:
        fall_silent(cluster, client)
        client.put("a", "2")
    assert cluster[2].headers == cluster[1].headers[-1:]


@pytest.mark.usefixtures("short_silence_limit")
def test_a_late_reply_ends_a_call_that_was_sent_again(cluster: Any) -> None:
    """Otherwise, a node that always answers late would never serve the call."""
    node = cluster.leader
    with Client(node.address) as client:
        client.put("a", "1")
        node.script.append("hold")
        node.default_act = "ignore"
        node.answers_greetings = False
        results: list[PutResult] = []
        writer = in_background(lambda: results.append(client.put("a", "2")))
        connections = client._driver._router.nodes.connections
        while not any(connection.superseded for connection in list(connections.values())):
            time.sleep(0.01)
        node.release()
        join(writer)
    assert results  # and no error


@pytest.mark.usefixtures("short_silence_limit")
def test_a_watch_moves_to_another_node_if_a_node_stops_answering(
    make_cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pool, "REFRESH_S", 0.05)
    cluster = make_cluster(2, leader_id=1)
    with Client(cluster[1].address) as client, client.watch("a") as watch:
        seen: list[bytes] = []
        reader = in_background(lambda: seen.extend(keys(watch, 1)))
        fall_silent(cluster, client)
        cluster[2].wait_for(lambda: len(watches(cluster[2])) == 1)
        send_events(cluster[2], 9, put(b"a", 9))
        join(reader)
    assert seen == [b"a"]


def test_a_node_that_needs_a_ping_is_sent_a_greeting_while_no_caller_waits(cluster: Any) -> None:
    node = cluster.leader
    node.script.append("hold")
    with Client(node.address) as client:
        driver = client._driver
        driver.submit([PendingRequest(READ, ReadLevel.LINEARIZABLE, driver.now() + 60)])
        assert driver.wait(lambda: len(node.held) == 1, driver.now() + WAIT_S)
        hellos_count = node.hellos_count
        driver._router.sweep(driver.now() + SILENCE_S_MAX + 0.1)
        node.wait_for(lambda: node.hellos_count > hellos_count)


def test_a_call_removed_from_the_send_queue_is_not_sent(cluster: Any) -> None:
    node = cluster.leader
    connection = connect(cluster, Clock())
    for request_id in (1, 2):
        connection.queue(request_id, PendingRequest(READ, ReadLevel.LINEARIZABLE, 999))
    given_up = connection.in_flight.pop(1)
    connection.send_queued()
    node.wait_for(lambda: len(node.requests) > 0)
    connection.close()
    assert not given_up.is_sent
    assert node.frames_of_messages == [1]


def test_a_message_holds_a_bounded_number_of_frames(cluster: Any) -> None:
    node = cluster.leader
    connection = connect(cluster, Clock())
    for request_id in range(1, FRAMES_MAX + 2):
        connection.queue(request_id, PendingRequest(READ, ReadLevel.LINEARIZABLE, 999))
    connection.send_queued()
    node.wait_for(lambda: len(node.requests) == FRAMES_MAX + 1)
    connection.close()
    assert node.frames_of_messages == [FRAMES_MAX, 1]


def test_a_frame_that_needs_no_reply_does_not_make_the_node_count_as_silent(
    cluster: Any, clock: Clock
) -> None:
    node = cluster.leader
    connection = connect(cluster, clock)
    clock.now += 1.0
    connection.queue_notice(envelope.Credit(1, 8).encode())
    connection.send_queued()
    node.wait_for(lambda: len(node.watch_frames) > 0)
    assert connection.health(clock.now + 2 * SILENCE_S_MAX) is Health.OK
    connection.close()
