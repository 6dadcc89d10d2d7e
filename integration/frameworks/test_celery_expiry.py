"""Queues of kombu with the argument `x-expires`."""

from collections.abc import Callable, Iterator

import kombu
import pytest

import metastore.integrations.celery  # noqa: F401
from metastore import Client, InvalidRequest, ops
from metastore.integrations.celery import expiring
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually

WAIT_S = 60
NEWS = kombu.Exchange("news", type="fanout")
USED = "_queues/server/#celery/used"

type Connect = Callable[[], kombu.Connection]


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(1) as made:
        yield made


@pytest.fixture
def store(cluster: LocalCluster) -> Iterator[Client]:
    with cluster.client() as client:
        client.delete("_", prefix=True)
        yield client


@pytest.fixture
def connect(cluster: LocalCluster) -> Connect:
    options = {"secret_url": cluster.endpoints[0]}
    return lambda: kombu.Connection("metastore://", transport_options=options)


def declare(connect: Connect, name: str = "server", **options: object) -> None:
    with connect() as connection:
        kombu.Queue(name, NEWS, **options)(connection).declare()


def broadcast(connect: Connect, text: str = "") -> None:
    with connect() as connection:
        connection.Producer(exchange=NEWS).publish(text)


def keys_of(store: Client) -> list[bytes]:
    return [item.key for item in store.scan("_", prefix=True)]


def test_a_queue_keeps_its_messages_until_it_expires_and_then_leaves_nothing(
    connect: Connect, store: Client
) -> None:
    declare(connect, expires=600)
    broadcast(connect)
    assert not expiring.delete_if_expired(store, "server")
    assert store.queue("server").count() == 1
    assert 600 <= store.batch([ops.lease_time_to_live(store.get(USED).lease)])[0].ttl_s < 700
    store.delete(USED)  # as by the end of its time to live
    broadcast(connect)
    assert keys_of(store) == []


def test_a_paused_queue_does_not_expire(connect: Connect, store: Client) -> None:
    declare(connect, expires=600)
    broadcast(connect)
    store.queue("server").pause()
    store.delete(USED)
    broadcast(connect)
    assert (store.queue("server").count(), store.queue("server").resume()) == (2, True)


def test_a_consumer_renews_its_queue_and_restores_its_binding(
    connect: Connect, store: Client
) -> None:
    with connect() as connection:
        with connection.SimpleQueue(kombu.Queue("server", NEWS, expires=1)) as inbox:
            broadcast(connect, "first")
            inbox.get(timeout=WAIT_S).ack()
            store.delete(USED)
            assert not expiring.delete_if_expired(store, "server"), "a queue in use was deleted"
            store.delete("_celery/", prefix=True)  # as by an expiry during a partition
            eventually("it is bound again", lambda: store.range("_celery/exchanges/", prefix=True))
            broadcast(connect, "second")
            assert inbox.get(timeout=WAIT_S).payload == "second"
        eventually("its time to live ends", lambda: store.get(USED) is None, WAIT_S)


def test_a_sweep_deletes_only_the_expired_queues_among_those_without_a_sender(
    connect: Connect, store: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(expiring, "SWEEP_S", 0)
    monkeypatch.setattr(expiring, "SWEPT_MAX", 3)
    for name in ("alive", "server"):
        declare(connect, name, expires=600)
    for name in ("alive", "durable", "server"):
        store.queue(name).put("")
    for forged in (b"", b"a/#b", b"durable", b"\xff"):
        store.put(expiring.INDEX + forged, "")
    store.delete(USED)
    with connect() as connection:
        kombu.Queue("next", expires=600)(connection).declare()
        eventually("it is deleted", lambda: not store.queue("server").count(), WAIT_S)
    assert (store.queue("alive").count(), store.queue("durable").count()) == (1, 1)


def test_a_queue_that_is_declared_without_its_expiry_stays(connect: Connect, store: Client) -> None:
    declare(connect, expires=600)
    declare(connect)
    declare(connect, expires=600)  # by a process with the old configuration
    assert store.get(USED).lease == 0
    broadcast(connect)
    store.delete(USED)
    expiring.delete_if_expired(store, "server")
    assert store.queue("server").count() == 1


def test_a_wrong_expiry_is_refused(connect: Connect) -> None:
    with pytest.raises(InvalidRequest, match="milliseconds"):
        declare(connect, queue_arguments={"x-expires": "soon"})


def test_a_queue_with_many_bindings_expires(connect: Connect, store: Client) -> None:
    topics = kombu.Exchange("topics", type="direct")
    bindings = [kombu.binding(topics, f"key{number}") for number in range(130)]
    with connect() as connection:
        kombu.Queue("server", bindings=bindings, expires=600)(connection).declare()
    store.delete(USED)
    with connect() as connection:
        connection.Producer(exchange=topics).publish("", routing_key="other")
    assert keys_of(store) == []


def test_a_queue_with_messages_gets_an_expiry_and_keeps_receiving(
    connect: Connect, store: Client
) -> None:
    declare(connect)
    broadcast(connect)
    declare(connect, expires=600)
    broadcast(connect)
    assert store.queue("server").count() == 2
    store.delete(USED)
    broadcast(connect)
    assert keys_of(store) == []


def test_a_queue_with_a_large_backlog_is_renewed(connect: Connect, store: Client) -> None:
    name = "w" * 4000  # so that few messages have more bytes of keys than a request may read
    declare(connect, name, expires=600)
    for _ in range(36):
        store.txn([], [ops.enqueue(name, "")] * 125, timeout_s=WAIT_S)
    store.delete(used := USED.replace("server", name))
    declare(connect, name, expires=600)
    assert store.get(used) is not None


@pytest.mark.parametrize("is_racing", [False, True])
def test_the_bindings_of_an_expired_queue_do_not_affect_a_permanent_successor(
    connect: Connect, store: Client, monkeypatch: pytest.MonkeyPatch, is_racing: bool
) -> None:
    topics, unused = kombu.Exchange("topics", type="direct"), expiring.unused
    with connect() as connection:
        kombu.Queue("server", topics, "old", expires=600)(connection).declare()
    store.delete(USED)
    assert expiring.delete_if_expired(store, "server")  # as by a sweep, which leaves the binding

    def declare_successor() -> None:
        with connect() as connection:
            kombu.Queue("server", topics, "new")(connection).declare()

    with connect() as connection:
        if is_racing:  # between a sender's read of the bindings and its cleanup
            monkeypatch.setattr(expiring, "unused", lambda *a: declare_successor() or unused(*a))
            connection.Producer(exchange=topics).publish("", routing_key="other")
            monkeypatch.undo()
        else:
            declare_successor()
        connection.Producer(exchange=topics).publish("", routing_key="new")
    assert store.queue("server").count() == 1
