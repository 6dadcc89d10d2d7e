"""Finds the store of a library that is configured with a URL such as `metastore:///var/lib/shop`.

Such a URL names only a folder. Libraries print their URLs, and that of a cluster contains a token.
"""

import functools
import os
from typing import NamedTuple
from urllib.parse import quote, unquote

from metastore.client.aio.client import Client as AsyncClient
from metastore.client.client import TIMEOUT_S, Client
from metastore.client.errors import SettingsInvalid
from metastore.client.target import ENDPOINTS_VARIABLE, URL_VARIABLE, url_of_environment_or_none
from metastore.embedded import aio, opening
from metastore.integrations.expiry import SharedLeases

SCHEME = "metastore://"
URL_OPTION = "secret_url"  # Celery, Django and others hide settings with "secret" in their name


class SharedStore(NamedTuple):
    client: Client  # with the namespace
    leases: SharedLeases


_shared: dict[tuple[str, str, str], SharedStore] = {}


def shared_store(url: str, cluster: str, namespace: str) -> SharedStore:
    """Returns the same client each time, because libraries make a backend for each thread or
    connection. Do not keep it: the test kit closes it after each test."""
    key = (url, cluster, namespace)
    if (found := _shared.get(key)) is not None:
        if not found.client.is_closed:
            return found
        _shared.pop(key, None)
    origin = open_store(pinned(url), cluster)
    client = origin.namespace(namespace) if namespace else origin
    found = _shared.setdefault(key, SharedStore(client, SharedLeases(client)))
    if found.client is not client:  # another thread was faster
        origin.close()
    return found


@functools.cache
def pinned(url: str) -> str:
    """Resolves a relative folder once for this process and its forks. Otherwise, a task that has
    changed the directory would open a second store."""
    if not url.startswith((f"{SCHEME}./", f"{SCHEME}../")):
        return url
    return f"{SCHEME}{quote(os.getcwd())}/{url.removeprefix(SCHEME)}"


def open_store(url: str, cluster: str | None, *, timeout_s: float = TIMEOUT_S) -> Client:
    """Returns a new client of `cluster`, which is a URL or addresses. Without it, the METASTORE_*
    variables and the folder count as for `metastore.open`, whose errors this function raises."""
    if folder := folder_or_none(url, cluster):
        return opening.open(folder, timeout_s=timeout_s)
    return Client(cluster or None, timeout_s=timeout_s)


def open_async_store(url: str, cluster: str | None, *, timeout_s: float = TIMEOUT_S) -> AsyncClient:
    """Returns an asyncio client, as `open_store`."""
    if folder := folder_or_none(url, cluster):
        return aio.open(folder, timeout_s=timeout_s)
    return AsyncClient(cluster or None, timeout_s=timeout_s)


def folder_or_none(url: str, cluster: str | None) -> str | None:
    """Returns the folder to open, or None for a cluster. Raises SettingsInvalid, which never quotes
    the URL."""
    advice = (
        f"name a folder, as in {SCHEME}/var/lib/shop, or put the URL of a cluster into "
        f"{URL_VARIABLE} or into the option {URL_OPTION!r}"
    )
    if not opening.names_folder_or_nothing(url):
        raise SettingsInvalid(f"this URL cannot have a host, a token or a query; {advice}")
    folder = unquote(url.removeprefix(SCHEME))
    if not (
        folder or cluster or url_of_environment_or_none() or os.environ.get(ENDPOINTS_VARIABLE)
    ):
        raise SettingsInvalid(f"{SCHEME} names no store; {advice}")
    return None if cluster else folder or None
