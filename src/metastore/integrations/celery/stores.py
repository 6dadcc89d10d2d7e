"""Finds the store of a URL such as `metastore:///var/lib/shop`, and of its transport options."""

import os
from collections.abc import Mapping
from typing import Any, Self

from metastore.client.client import Client
from metastore.client.target import URL_VARIABLE
from metastore.integrations import urls

URL_OPTION = "secret_url"  # Celery hides settings with "secret" in their name
KEYS = "_celery/"

# Celery makes many connections and backends. Those of a process share a client, and so a lease.
_clients: dict[tuple[str, str], Client] = {}


class HiddenUrl(str):
    """Shows only stars. `celery inspect stats` prints all transport options."""

    url: str

    @classmethod
    def of(cls, url: str) -> Self:
        hidden = cls("********")
        hidden.url = revealed(url)
        return hidden


def revealed(url: str) -> str:
    return url.url if isinstance(url, HiddenUrl) else url


def shown(url: str | None) -> str:
    """Returns the URL for banners and logs. A wrong one could contain a token."""
    return url if url and urls.names_folder_or_nothing(url) else f"{urls.SCHEME}********"


def open_store(url: str | None, options: Mapping[str, Any]) -> Client:
    """Returns the client of this process. Raises the errors of `metastore.open`."""
    url, cluster = url or urls.SCHEME, revealed(options.get(URL_OPTION) or "")
    key = (url, cluster or os.environ.get(URL_VARIABLE, ""))
    if key not in _clients:
        urls.folder_or_none(url, cluster, URL_OPTION)  # so that the error names our option
        client = urls.open_store(url, cluster)
        if _clients.setdefault(key, client) is not client:  # another thread was faster
            client.close()
    namespace = options.get("namespace")
    return _clients[key].namespace(namespace) if namespace else _clients[key]
