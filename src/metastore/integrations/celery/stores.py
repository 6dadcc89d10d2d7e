"""Finds the store of a URL such as `metastore:///var/lib/shop`, and of its transport options."""

import difflib
from collections.abc import Mapping
from typing import Any, Self

from metastore.client.errors import SettingsInvalid
from metastore.embedded.opening import names_folder_or_nothing
from metastore.integrations import urls
from metastore.integrations.urls import URL_OPTION

KEYS = "_celery/"
OPTIONS = (URL_OPTION, "namespace", "ttl_s", "late_after_s")
OTHER_NAMES = {"url": URL_OPTION, "global_keyprefix": "namespace"}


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
    return url if url and names_folder_or_nothing(url) else f"{urls.SCHEME}********"


def check(url: str | None, options: Mapping[str, Any]) -> None:
    """Raises SettingsInvalid for a wrong URL, and for an option that would lead to the wrong keys
    if it were ignored. kombu has options of its own, so not all unknown ones are wrong."""
    for name in options.keys() - set(OPTIONS):
        similar = difflib.get_close_matches(name, OPTIONS, cutoff=0.75)
        if meant := OTHER_NAMES.get(name) or next(iter(similar), ""):
            raise SettingsInvalid(f"there is no transport option {name!r}; use {meant!r}")
    urls.folder_or_none(urls.pinned(url or urls.SCHEME), revealed(options.get(URL_OPTION) or ""))


def store_of(url: str | None, options: Mapping[str, Any]) -> urls.SharedStore:
    """Raises the errors of `metastore.open`."""
    cluster, namespace = revealed(options.get(URL_OPTION) or ""), options.get("namespace") or ""
    return urls.shared_store(url or urls.SCHEME, cluster, namespace)
