"""Fixtures for the tests of node/."""

from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import pytest

from metastore.node.settings.schema import Settings
from metastore.node.settings.sources import load
from metastore.node.tests.driven_node import Runtime
from metastore.node.tests.watchers import Bench


@pytest.fixture
def settings(tmp_path: Path) -> Settings:
    return load(["--node-id", "1", "--data-dir", str(tmp_path / "data")], {})


@pytest.fixture
def make_runtime(settings: Settings, tmp_path: Path) -> Callable[..., Runtime]:
    """Returns a function that makes one node of a cluster of `voters`."""

    def make(voters: Sequence[int] = (1,), **options: int) -> Runtime:
        return Runtime(settings, tmp_path, voters, **options)

    return make


@pytest.fixture
def alone(make_runtime: Callable[..., Runtime]) -> Runtime:
    """The leader of a cluster of one node. Its disk has no jobs left."""
    node = make_runtime()
    node.lead()
    return node


@pytest.fixture
def leader(make_runtime: Callable[..., Runtime]) -> Runtime:
    """The leader of three nodes. Node 2 has acknowledged its first entry, so it is committed."""
    node = make_runtime((1, 2, 3))
    node.lead()
    node.acknowledge()
    return node


@pytest.fixture
def bench(tmp_path: Path) -> Iterator[Bench]:
    """A store with a watch service."""
    bench = Bench(tmp_path / "store")
    yield bench
    bench.store.close()
