"""Node clients for the services."""

from collections.abc import Iterator

import pytest

from metastore.etcd.services.watch.watcher import WatchResources
from metastore.etcd.tests.services.engine_client import EngineNodeClient
from metastore.etcd.tests.services.watch_client import Reader, WatchNodeClient


@pytest.fixture
def node_client() -> Iterator[EngineNodeClient]:
    made = EngineNodeClient()
    yield made
    assert made.watches == []


@pytest.fixture
def reader() -> Reader:
    return Reader(WatchNodeClient(), WatchResources())
