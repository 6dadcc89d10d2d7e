"""Checks options that may have been written for Redis, and that users often cannot remove."""

import difflib
import functools
from collections.abc import Collection, Iterable

from metastore.base.user_text import escaping_logger
from metastore.client.errors import SettingsInvalid
from metastore.integrations.urls import URL_OPTION

LOG = escaping_logger("metastore.integrations")


def ignore_unknown(what: str, names: Iterable[str], known: Collection[str]) -> None:
    """Logs one warning for the `names` that are not `known`. `what` is their kind, for messages.

    Raises:
        SettingsInvalid: A name looks like a misspelled option. Ignoring it could select the wrong
            store or the wrong keys.
    """
    unknown = tuple(sorted(name for name in names if name not in known))
    for name in unknown:
        similar = difflib.get_close_matches(name, known, cutoff=0.75)
        if meant := URL_OPTION if name == "url" else next(iter(similar), ""):
            raise SettingsInvalid(f"unknown {what} {name!r}; did you mean {meant!r}?")
    if unknown:
        _warn(what, unknown)


def namespace_of(namespace: str | None, alias: str, prefix: str | None) -> str:
    """Returns the namespace, which can also be the `prefix` from the Redis option `alias`."""
    if namespace and prefix and namespace != prefix:
        raise SettingsInvalid(f"the options 'namespace' and {alias!r} differ; set only one of them")
    return namespace or prefix or ""


@functools.cache  # warn once per process, not for every connection
def _warn(what: str, names: tuple[str, ...]) -> None:
    LOG.warning("ignoring %ss that do not apply to MetaStore: %s", what, ", ".join(names))
