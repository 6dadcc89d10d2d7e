"""Runs a NodeClient with a cluster of scripted nodes, for one test."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from typing import Any

from metastore.client.tests.fake_cluster import FakeCluster
from metastore.etcd.calls import Caller
from metastore.etcd.node_client import NodeClient
from metastore.transport.protocol import schema

PLAY_S = 20.0
CALLER = Caller(token="a token")
READ = schema.range_(b"k")
PUT = schema.put(b"k", b"v")


@asynccontextmanager
async def node_client_for(
    cluster: FakeCluster, node_id: int = 1, timeout_s: float = 7.0, starts: bool = True
) -> AsyncIterator[NodeClient]:
    node = cluster[node_id]
    node_client = NodeClient(node.client_address, node.status_address, timeout_s=timeout_s)
    try:
        if starts:
            await node_client.start(PLAY_S)
        yield node_client
    finally:
        await node_client.close()


@asynccontextmanager
async def connected(
    count: int, leader_id: int = 1, **options: Any
) -> AsyncIterator[tuple[FakeCluster, NodeClient]]:
    """Yields a new cluster of `count` nodes and a node client. The options are those of
    `node_client_for`."""
    with closing(FakeCluster(count, leader_id)) as cluster:
        async with node_client_for(cluster, **options) as node_client:
            yield cluster, node_client
