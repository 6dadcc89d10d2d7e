"""Refusals are always counted and logged once. Many unknown senders fill neither memory nor log."""

import pytest

from metastore.transport.handshakes import OTHER_REASON, Refusals
from metastore.transport.limits import (
    REFUSAL_REASONS_MAX,
    STRANGERS_FORGOTTEN_SECONDS,
    STRANGERS_MAX,
)


class Clock:
    """A clock that changes only when the test sets it."""

    def __init__(self) -> None:
        self.now = 1000.0

    def __call__(self) -> float:
        return self.now


def test_refusals_of_too_many_different_keys_are_counted_but_no_longer_logged(
    caplog: pytest.LogCaptureFixture,
) -> None:
    refusals = Refusals(Clock())
    for number in range(STRANGERS_MAX * 10):
        refusals.note("client", f"key {number}", "not known")
    assert refusals.as_dict() == {"client": {"not known": STRANGERS_MAX * 10}}
    assert len(caplog.records) == STRANGERS_MAX + 1
    assert "only counted" in caplog.records[-1].getMessage()


def test_refusals_are_logged_again_after_the_list_of_keys_has_expired(
    caplog: pytest.LogCaptureFixture,
) -> None:
    clock = Clock()
    refusals = Refusals(clock)
    for number in range(STRANGERS_MAX + 1):
        refusals.note("client", f"key {number}", "not known")
    clock.now += STRANGERS_FORGOTTEN_SECONDS
    caplog.clear()
    refusals.note("client", "key of an honest mistake", "not known")
    assert "honest" in caplog.records[0].getMessage()


def test_refusal_reasons_over_the_limit_are_counted_together() -> None:
    refusals = Refusals()
    for number in range(REFUSAL_REASONS_MAX + 5):
        refusals.count("client", f"reason {number}")
    counts = refusals.as_dict()["client"]
    assert len(counts) == REFUSAL_REASONS_MAX + 1
    assert counts[OTHER_REASON] == 5
