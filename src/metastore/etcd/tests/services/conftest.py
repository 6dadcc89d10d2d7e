"""Links for the services."""

from collections.abc import Iterator

import pytest

from metastore.etcd.services.watch.subscription import WatchResources
from metastore.etcd.tests.services.engine_link import EngineLink
from metastore.etcd.tests.services.watch_link import Reader, WatchLink


@pytest.fixture
def link() -> Iterator[EngineLink]:
    made = EngineLink()
    yield made
    assert made.watches == []


@pytest.fixture
def reader() -> Reader:
    return Reader(WatchLink(), WatchResources())
