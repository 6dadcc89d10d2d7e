"""Counts and logs the connections that zap.py and handshake_monitor.py report as refused."""

import logging
import time
from collections.abc import Callable

from metastore.base.user_text import escaping_logger
from metastore.transport.limits import (
    REFUSAL_REASONS_MAX,
    REFUSED_SENDERS_FORGOTTEN_SECONDS,
    REFUSED_SENDERS_MAX,
)

OTHER_REASON = "other"
type Counts = dict[str, dict[str, int]]

LOG = escaping_logger("metastore.transport.handshakes")


class Refusals:
    """The refused connections of one thread. `clock` returns seconds.

    Hostile connections cannot make the memory or the log grow without limit."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._counts: dict[tuple[str, str], int] = {}
        self._logged: set[tuple[str, str, str]] = set()
        self._full_since: float | None = None

    def count(self, domain: str, reason: str) -> None:
        """Counts one refused connection without logging the refusal.
        `domain` is the socket: "peer", "client", "status" or "snapshot"."""
        key = (domain, reason)
        if key not in self._counts and len(self._counts) >= REFUSAL_REASONS_MAX:
            key = (domain, OTHER_REASON)
        self._counts[key] = self._counts.get(key, 0) + 1

    def note(
        self, domain: str, peer: str, reason: str, address: str = "", level: int = logging.WARNING
    ) -> None:
        """Counts one refused connection. Logs the refusal if the same domain, `peer` and reason
        were not logged before. `peer` is the public key or the address of the connecting side."""
        self.count(domain, reason)
        entry = (domain, peer, reason)
        if entry in self._logged or not self._has_capacity():
            return
        self._logged.add(entry)
        where = f" at {address}" if address and address != peer else ""
        LOG.log(
            level,
            "refused a connection to the %s socket from %s%s: %s",
            domain,
            peer,
            where,
            reason,
        )

    def _has_capacity(self) -> bool:
        """Returns whether another refusal may be logged.

        A client with a new key for each attempt fills the set of logged refusals. Then nothing is
        logged for REFUSED_SENDERS_FORGOTTEN_SECONDS. After that time the set is cleared, so that
        real configuration mistakes appear in the log again.
        """
        if len(self._logged) < REFUSED_SENDERS_MAX:
            return True
        if self._full_since is None:
            self._full_since = self._clock()
            LOG.warning(
                "many connections were refused; for the next hour, refusals are counted but not "
                "logged"
            )
        elif self._clock() - self._full_since >= REFUSED_SENDERS_FORGOTTEN_SECONDS:
            self._logged.clear()
            self._full_since = None
            return True
        return False

    def as_dict(self) -> Counts:
        """Returns {domain: {reason: number of connections}}, a copy. Any thread may call this."""
        result: Counts = {}
        for (domain, reason), count in self._counts.copy().items():
            result.setdefault(domain, {})[reason] = count
        return result
