"""The wait for fresh statuses, against a node whose status lags in both ways."""

import itertools
from typing import Any

from metastore.testing.settling import StatusPoller
from metastore.transport.tests.protocol.statuses import RAFT_FIELDS


def test_settle_returns_details_that_were_collected_after_the_last_write_was_applied() -> None:
    polls = itertools.count()

    def ask(_: int) -> dict[str, Any]:
        """Each poll takes a second, and the node collects its details every five seconds."""
        now = next(polls)
        collected = now - now % 5
        return RAFT_FIELDS | {
            "uptime_s": now,
            "age_s": now - collected,
            "commit": 8 if now >= 3 else 7,  # the write was acknowledged before the first poll
            "applied": 8 if now >= 12 else 7,
            "revision": 8 if collected >= 12 else 7,
        }

    assert StatusPoller(ask, [1], 60).settle()[1]["revision"] == 8
