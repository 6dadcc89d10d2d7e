"""Finds the store of a URL such as `metastore:///var/lib/shop`, and of its transport options."""

from collections.abc import Mapping
from typing import Any, Self

from metastore.integrations import urls

URL_OPTION = "secret_url"  # Celery hides settings with "secret" in their name
KEYS = "_celery/"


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


def store_of(url: str | None, options: Mapping[str, Any]) -> urls.SharedStore:
    """Raises the errors of `metastore.open`."""
    cluster, namespace = revealed(options.get(URL_OPTION) or ""), options.get("namespace") or ""
    return urls.shared_store(url or urls.SCHEME, cluster, namespace, URL_OPTION)
