"""Runs the tests of the gateway that are coroutine functions."""

import asyncio
import inspect
from collections.abc import Iterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, closing
from typing import Any

import pytest

from metastore.client.tests.fake_cluster import FakeCluster
from metastore.etcd.tests.scripted_client import node_client_for

TEST_S = 60.0


def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    """Runs the test in a new event loop. A fixture that needs this loop returns an asynchronous
    context manager, and the test gets its value."""
    test = pyfuncitem.obj
    if not inspect.iscoroutinefunction(test):
        return None

    async def run() -> None:
        values = {name: pyfuncitem.funcargs[name] for name in inspect.signature(test).parameters}
        async with AsyncExitStack() as stack, asyncio.timeout(TEST_S):
            for name, value in values.items():
                if isinstance(value, AbstractAsyncContextManager):
                    values[name] = await stack.enter_async_context(value)
            await test(**values)

    asyncio.run(run())
    return True


@pytest.fixture
def cluster() -> Iterator[FakeCluster]:
    with closing(FakeCluster(1, 1)) as one:
        yield one


@pytest.fixture
def node_client(cluster: FakeCluster) -> Any:
    return node_client_for(cluster)
