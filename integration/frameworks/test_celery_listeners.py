"""Temporary queues, which receive the messages of their exchanges through listeners."""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import kombu
import pytest

import metastore.integrations.celery  # noqa: F401
from integration.support.older_copies import make_older_copy, return_to_copy
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually

WAIT_S = 30
OWN = kombu.Queue("own", kombu.Exchange("news", "fanout"), exclusive=True)


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(1, settings={"sync": "never"}) as made:
        yield made


@pytest.fixture
def connection(cluster: LocalCluster) -> Iterator[kombu.Connection]:
    options = {"secret_url": cluster.endpoints[0], "ttl_s": 600}
    with kombu.Connection("metastore://", transport_options=options) as made:
        yield made


def test_a_listener_gets_each_message_once_across_a_restart(
    cluster: LocalCluster, connection: kombu.Connection
) -> None:
    with connection.SimpleBuffer(OWN) as listener:
        listener.put("before")
        assert listener.get(timeout=WAIT_S).payload == "before"
        cluster.restart(1)
        listener.put("after")
        assert listener.get(timeout=WAIT_S).payload == "after"


def test_a_listener_continues_after_an_older_copy_has_replaced_the_store(
    cluster: LocalCluster, connection: kombu.Connection, tmp_path: Path
) -> None:
    with connection.SimpleBuffer(OWN) as listener:
        make_older_copy(cluster, tmp_path / "copy")
        listener.put("before")
        assert listener.get(timeout=WAIT_S).payload == "before"
        return_to_copy(cluster, tmp_path / "copy")

        def echo() -> str | None:
            listener.put("after")  # the listener misses it if it has not reconnected yet
            with suppress(listener.Empty):
                return listener.get(timeout=1).payload
            return None

        assert eventually("the listener receives again", echo, WAIT_S) == "after"
