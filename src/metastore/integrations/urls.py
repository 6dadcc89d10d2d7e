"""Finds the store for a library that is configured with a URL such as `metastore:///var/lib/shop`.

Such a URL can name only a folder, because libraries print their URLs and a cluster's URL contains a
token.
"""

import functools
import os
import threading
from collections.abc import Callable
from concurrent import futures
from datetime import timedelta
from typing import NamedTuple
from urllib.parse import quote, unquote

from metastore.base import redirection
from metastore.client.aio.client import Client as AsyncClient
from metastore.client.client import Client
from metastore.client.core.base_client import TIMEOUT_S, Scope
from metastore.client.core.target import (
    ENDPOINTS_VARIABLE,
    URL_VARIABLE,
    url_of_environment_or_none,
)
from metastore.client.errors import SettingsInvalid, Unavailable
from metastore.embedded import aio, opening
from metastore.integrations.expiry import SharedLeases

SCHEME = "metastore://"
URL_OPTION = "secret_url"  # Celery, Django and others hide settings with "secret" in their name


class SharedStore(NamedTuple):
    client: Client  # already scoped to the namespace
    leases: SharedLeases

    def with_timeout(self, timeout_s: float) -> SharedStore:
        """Returns a view whose client has another default time limit, on the same connections."""
        scope = Scope(self.client._origin or self.client, self.client._namespace)
        return SharedStore(Client(scope, timeout_s=timeout_s), self.leases)


_shared: dict[tuple[str, str, str, bool], SharedStore] = {}


def shared_store(
    url: str, cluster: str, namespace: str, open_s: float | None = None
) -> SharedStore:
    """Returns the same client each time, because libraries make a backend for each thread or
    connection. Do not keep it: the test kit closes it after each test.

    With `open_s`, raises Unavailable if the store is not open after this number of seconds."""
    # A redirected test must not get the real store that an earlier test has opened.
    key = (url, cluster, namespace, redirection.active is not None)
    if (found := _shared.get(key)) is not None:
        if not found.client.is_closed:
            return found
        _shared.pop(key, None)
    if open_s is not None:
        return _open_in_thread(functools.partial(shared_store, url, cluster, namespace), open_s)
    origin = open_store(absolute_url(url), cluster)
    client = origin.namespace(namespace) if namespace else origin
    found = _shared.setdefault(key, SharedStore(client, SharedLeases(client)))
    if found.client is not client:  # another thread opened the same store first
        origin.close()
    return found


def _open_in_thread(open_shared: Callable[[], SharedStore], timeout_s: float) -> SharedStore:
    """`open` waits a minute for a node that is paused or still loads its data. The thread continues
    after the time limit, so that a later call finds the store open."""
    opened: futures.Future[SharedStore] = futures.Future()

    def run() -> None:
        try:
            opened.set_result(open_shared())
        except Exception as error:
            opened.set_exception(error)

    try:
        threading.Thread(target=run, name="metastore-open", daemon=True).start()
    except RuntimeError:  # no thread can start at interpreter exit, so open in this thread
        run()
    if not futures.wait([opened], timeout_s).done:
        raise Unavailable(
            f"the folder's node did not reply within {timeout_s:g} s; check whether it is paused "
            "or still starting"
        )
    return opened.result()


@functools.cache
def absolute_url(url: str) -> str:
    """Resolves a relative folder once for this process and its forks. Otherwise, a task that has
    changed the directory would open a second store."""
    if not url.startswith((f"{SCHEME}./", f"{SCHEME}../")):
        return url
    return f"{SCHEME}{quote(os.getcwd())}/{url.removeprefix(SCHEME)}"


def open_store(
    url: str, cluster: str | None, *, timeout_s: float | timedelta = TIMEOUT_S
) -> Client:
    """Returns a new client of `cluster`, which is a URL or addresses. Without it, the METASTORE_*
    variables and the folder count as for `metastore.open`, whose errors this function raises."""
    if folder := folder_or_none(url, cluster):
        return opening.open(folder, timeout_s=timeout_s)
    return Client(_endpoints_or_none(cluster), timeout_s=timeout_s)


def open_async_store(
    url: str, cluster: str | None, *, timeout_s: float | timedelta = TIMEOUT_S
) -> AsyncClient:
    """Returns an asyncio client, as `open_store`."""
    if folder := folder_or_none(url, cluster):
        return aio.open(folder, timeout_s=timeout_s)
    return AsyncClient(_endpoints_or_none(cluster), timeout_s=timeout_s)


def _endpoints_or_none(cluster: str | None) -> str | None:
    """Tests load the application's settings, but must not reach the cluster that they name."""
    return None if redirection.active else cluster or None


def folder_or_none(url: str, cluster: str | None) -> str | None:
    """Returns the folder to open, or None for a cluster. Raises SettingsInvalid, which never quotes
    the URL."""
    advice = (
        f"specify a folder, as in {SCHEME}/var/lib/shop, or put the cluster's URL in "
        f"{URL_VARIABLE} or in the option {URL_OPTION!r}"
    )
    if not opening.names_folder_or_nothing(url):
        raise SettingsInvalid(f"this URL cannot have a host, a token or a query; {advice}")
    folder = unquote(url.removeprefix(SCHEME))
    if not (
        folder or cluster or url_of_environment_or_none() or os.environ.get(ENDPOINTS_VARIABLE)
    ):
        raise SettingsInvalid(f"{SCHEME} does not specify a store; {advice}")
    return None if cluster else folder or None
