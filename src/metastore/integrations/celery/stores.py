"""Checks the transport options, and finds the store of a URL such as `metastore://./data`."""

from collections.abc import Mapping
from typing import Any, Self

from metastore.client.arguments import to_whole_seconds
from metastore.client.errors import SettingsInvalid
from metastore.embedded.opening import names_folder_or_nothing
from metastore.integrations import urls
from metastore.integrations.options import ignore_unknown, namespace_of
from metastore.integrations.urls import URL_OPTION

KEYS = "_celery/"
REDIS_PREFIX = "global_keyprefix"
QUEUE_ORDER = "queue_order_strategy"
QUEUE_ORDERS = ("round_robin", "priority", "sorted")  # as in kombu's transport for Redis
DURATIONS = ("ttl_s", "late_after_s")
OPTIONS = (URL_OPTION, "namespace", REDIS_PREFIX, QUEUE_ORDER, *DURATIONS)
# kombu reads these for every transport. It also copies the retry policy into the options.
KOMBU_OPTIONS = {
    *("max_retries", "interval_start", "interval_step", "interval_max", "connect_retries_timeout"),
    *("callback", "errback", "on_revive", "retry_errors", "body_encoding"),
}


class HiddenUrl(str):
    """Shows only stars. `celery inspect stats` prints all transport options."""

    url: str

    @classmethod
    def of(cls, url: str) -> Self:
        hidden = cls("********")
        hidden.url = revealed(url)
        return hidden

    def __repr__(self) -> str:
        """kombu gives one pool to all connections whose options have the same `repr`."""
        return f"<hidden URL {hash(self.url):x}>"


def revealed(url: str) -> str:
    return url.url if isinstance(url, HiddenUrl) else url


def shown(url: str | None) -> str:
    """Returns the URL for banners and logs. A wrong one could contain a token."""
    return url if url and names_folder_or_nothing(url) else f"{urls.SCHEME}********"


def printable(options: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the options in a form that `celery inspect stats` can send as JSON, and print."""
    result = dict(options)
    if url := options.get(URL_OPTION):
        result[URL_OPTION] = HiddenUrl.of(url)
    for name in options.keys() & DURATIONS:
        result[name] = to_whole_seconds(name, options[name])
    return result


def queue_order(options: Mapping[str, Any]) -> str:
    """Returns one of QUEUE_ORDERS, or raises SettingsInvalid."""
    order = options.get(QUEUE_ORDER) or "round_robin"
    if order not in QUEUE_ORDERS:
        choices = ", ".join(map(repr, QUEUE_ORDERS))
        raise SettingsInvalid(f"unknown {QUEUE_ORDER} {order!r}; use one of {choices}")
    return order


def check(url: str | None, options: Mapping[str, Any]) -> None:
    """Raises SettingsInvalid for a wrong URL or a misspelled option, and warns of ignored ones."""
    ignore_unknown("transport option", options.keys() - KOMBU_OPTIONS, OPTIONS)
    _namespace(options)
    urls.folder_or_none(
        urls.absolute_url(url or urls.SCHEME), revealed(options.get(URL_OPTION) or "")
    )


def inherit(broker: Mapping[str, Any], backend: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the options of a result backend, completed by the options of the broker."""
    options = {**broker, **backend}
    has_namespace = "namespace" in backend or backend.get(REDIS_PREFIX)
    options["namespace"] = _namespace(backend if has_namespace else broker)
    options.pop(REDIS_PREFIX, None)
    return options


def store_of(
    url: str | None, options: Mapping[str, Any], open_s: float | None = None
) -> urls.SharedStore:
    """Raises the errors of `urls.shared_store` and `metastore.open`."""
    cluster = revealed(options.get(URL_OPTION) or "")
    return urls.shared_store(url or urls.SCHEME, cluster, _namespace(options), open_s)


def _namespace(options: Mapping[str, Any]) -> str:
    return namespace_of(options.get("namespace"), REDIS_PREFIX, options.get(REDIS_PREFIX))
