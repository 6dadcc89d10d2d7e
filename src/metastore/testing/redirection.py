"""Leads `metastore.open` and `Client()` to the cluster of one test, and closes their clients.

This module is between local.py and the pytest plugin.
"""

import asyncio
import os
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import wraps
from typing import Any

import pytest

from metastore import Client, aio
from metastore.client.target import URL_VARIABLE, parse_endpoints
from metastore.embedded.opening import PREFIX
from metastore.testing.local import LocalCluster
from metastore.transport.encryption.tokens import SCHEME

CLOSE_S = 5.0  # for a run of a job that ignores the end of its test
_KINDS = (Client, aio.Client)


@contextmanager
def redirected_to(cluster: LocalCluster) -> Iterator[None]:
    """Replaces all variables of MetaStore by the URL of the cluster. Afterwards, closes the new
    clients of the cluster, because their jobs would go on in the next test."""
    # Not the fixture `monkeypatch`, whose `undo` in a test would bring the variables back.
    with pytest.MonkeyPatch.context() as patch, ExitStack() as clients:
        for name in [name for name in os.environ if name.startswith(PREFIX)]:
            patch.delenv(name)
        patch.setenv(URL_VARIABLE, SCHEME + ",".join(cluster.endpoints))
        for kind in _KINDS:
            patch.setattr(kind, "__init__", _recording(kind.__init__, cluster, clients))
        yield


def _recording(initialize: Any, cluster: LocalCluster, clients: ExitStack) -> Any:
    @wraps(initialize)
    def record(client: Client | aio.Client, *arguments: Any, **options: Any) -> None:
        initialize(client, *arguments, **options)
        if client._origin is None and _belongs_to(client, cluster):
            clients.callback(_close, client)

    return record


def _close(client: Client | aio.Client) -> None:
    if isinstance(client, Client):
        client.close(CLOSE_S)
        return
    # A plugin for asyncio can keep the loop of the client for later tests.
    loop = client._bridge._loop
    if loop is not None and loop.is_running():
        asyncio.run_coroutine_threadsafe(client.close(CLOSE_S), loop).result()
    elif loop is not None and not loop.is_closed():
        loop.run_until_complete(client.close(CLOSE_S))
    else:
        # With a factory, the runner leaves the current loop of this thread as it is.
        with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
            runner.run(client.close(CLOSE_S))


def clients_from_before(cluster: LocalCluster) -> list[str]:
    """Returns the names of the global variables that contain an open client of another store."""
    return [
        f"{module_name}.{name}"
        for module_name, module in list(sys.modules.items())
        if type(module) is type(sys)  # other kinds of modules can load themselves when asked
        for name, value in list(vars(module).items())
        if (type(value) is Client or type(value) is aio.Client)
        and not value._keeper.is_closing
        and not _belongs_to(value, cluster)
    ]


def _belongs_to(client: Client | aio.Client, cluster: LocalCluster) -> bool:
    return not set(client._discovery.given).isdisjoint(parse_endpoints(cluster.endpoints))
