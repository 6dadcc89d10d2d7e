"""Fixtures for tests with several processes."""

from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest
from xprocess import XProcess

from integration.support import shared_volumes
from integration.support.gateways import GatewayCluster
from integration.support.node_processes import NodeProcesses
from integration.support.opened_folders import Programs
from integration.support.shared_cluster import SharedCluster, taken


@pytest.fixture
def engine() -> str:
    """The storage engine of the nodes. Modules marked with BOTH_ENGINES run with each engine."""
    return "memory"


@pytest.fixture
def make_cluster(tmp_path: Path, engine: str) -> Iterator[Callable[..., NodeProcesses]]:
    """Returns a function that creates clusters without starting them. All of them are killed after
    the test.
    """
    made: list[NodeProcesses] = []

    def make(count: int = 3, options: tuple[str, ...] = ()) -> NodeProcesses:
        folder = tmp_path / f"{tmp_path.name}-{len(made)}"
        folder.mkdir()
        made.append(NodeProcesses(folder, count, options, engine))
        return made[-1]

    yield make
    for cluster in made:
        cluster.end()


@pytest.fixture
def programs(tmp_path: Path) -> Iterator[Programs]:
    """Calls `metastore.open` in this process and in others. Their nodes end with the test."""
    with closing(Programs(tmp_path)) as made:
        yield made


@pytest.fixture
def volume(tmp_path: Path) -> Iterator[shared_volumes.Volume]:
    """A directory that containers share. They end with the test."""
    if reason := shared_volumes.why_not():
        pytest.skip(reason)
    with closing(shared_volumes.Volume(tmp_path)) as made:
        yield made


@pytest.fixture
def shared_cluster(xprocess: XProcess, engine: str) -> Iterator[SharedCluster]:
    """Three running nodes that all tests share. One test at a time has exclusive use of them,
    without keys.
    """
    with taken(xprocess, engine) as shared:
        yield shared


@pytest.fixture
def cluster(make_cluster: Callable[..., NodeProcesses]) -> NodeProcesses:
    """Three running nodes with a leader."""
    three: NodeProcesses = make_cluster(3)
    three.start()
    three.leader()
    return three


@pytest.fixture
def make_gateways(tmp_path: Path, engine: str) -> Iterator[Callable[..., GatewayCluster]]:
    """Like make_cluster, with an etcd gateway for each node."""
    made: list[GatewayCluster] = []

    def make(count: int = 3, options: tuple[str, ...] = ()) -> GatewayCluster:
        folder = tmp_path / f"{tmp_path.name}-g{len(made)}"
        folder.mkdir()
        made.append(GatewayCluster(folder, count, options, engine))
        return made[-1]

    yield make
    for cluster in made:
        cluster.end()
