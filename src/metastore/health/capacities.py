"""The capacities that fill up gradually, and at which a node then refuses requests.

A node reports those that are almost used up in `Symptoms.crowded`. The quota, the leases and the
rate limit counters have their own fields in the status.
"""

from collections.abc import Mapping
from enum import StrEnum

from metastore.health.findings import FULL_SHARE, size


class Limit(StrEnum):
    """The values are part of the status."""

    CONNECTIONS = "connections"
    WATCHES = "watches"
    CLIENT_WATCHES = "client_watches"
    WATCHED_BYTES = "watched_bytes"
    AUTH_BYTES = "auth_bytes"


_FEWER_WATCHES = "close unused watches, or watch one prefix instead of many keys"
# The text and the advice of each finding
_WORDS: dict[str, tuple[str, str]] = {
    Limit.CONNECTIONS: (
        "it has {used} of at most {maximum} client connections",
        "share one client in each process or raise connections_max, or new clients will be refused",
    ),
    Limit.WATCHES: ("it has {used} of at most {maximum} watches", _FEWER_WATCHES),
    Limit.CLIENT_WATCHES: (
        "one of its clients or gateways has {used} of at most {maximum} watches",
        _FEWER_WATCHES,
    ),
    Limit.WATCHED_BYTES: (
        "the keys of its watches take {used_size} of at most {maximum_size}",
        _FEWER_WATCHES,
    ),
    Limit.AUTH_BYTES: (
        "users, roles and tokens take {used_size} of at most {maximum_size}",
        "revoke unused tokens and delete unused users and roles, or new ones will be refused",
    ),
}


def is_crowded(used: int, maximum: int) -> bool:
    return used >= FULL_SHARE * maximum > 0


def crowded_among(usage: Mapping[Limit, tuple[int, int]]) -> list[tuple[str, int, int]]:
    """Returns `Symptoms.crowded`, given the use and the maximum of each capacity."""
    return [(limit.value, *numbers) for limit, numbers in usage.items() if is_crowded(*numbers)]


def describe(name: str, used: int, maximum: int) -> tuple[str, str]:
    """Returns the text and the advice. A later release may report a name that this one lacks."""
    text, advice = _WORDS.get(name, ("it uses {used} of at most {maximum} ({name!r})", ""))
    sizes = {"used_size": size(used), "maximum_size": size(maximum)}
    return text.format(name=name, used=used, maximum=maximum, **sizes), advice
