"""A redirected test never reaches the cluster that the settings of an integration name."""

import asyncio
from contextlib import closing

import pytest

from metastore.integrations.urls import SCHEME, open_async_store, shared_store
from metastore.testing import LocalCluster
from metastore.testing.redirection import Redirection

pytestmark = pytest.mark.extended  # starts processes


def test_an_integration_with_secret_url_is_redirected_even_after_it_has_connected() -> None:
    async def count_tasks(secret_url: str) -> int:
        async with open_async_store(SCHEME, secret_url) as store:
            return await store.queue("tasks").count()

    with LocalCluster(1) as cluster:
        secret_url = cluster.endpoints[0]
        with shared_store(SCHEME, secret_url, "").client as real:
            real.queue("tasks").put("a real task")
            with closing(Redirection()) as redirection:
                redirection.begin()
                assert shared_store(SCHEME, secret_url, "").client.queue("tasks").count() == 0
                assert asyncio.run(count_tasks(secret_url)) == 0
            assert shared_store(SCHEME, secret_url, "").client.queue("tasks").count() == 1
