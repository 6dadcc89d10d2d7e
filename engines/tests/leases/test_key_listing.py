"""A listing of the keys of leases pauses, and still shows the keys at its start."""

import random
from typing import Any

import pytest

from metastore.base.decoding import unpack
from metastore.engines.leases import key_listing
from metastore.engines.meter import BudgetExceeded, Meter
from metastore.engines.records import at_once
from metastore.engines.tests.engines_under_test import read, run
from metastore.transport.protocol.operations import LeaseGrant, LeaseRevoke, LeaseTimeToLive
from metastore.transport.protocol.rules import FRAMING_BYTES
from metastore.transport.protocol.schema import delete_range, put

LEASES = (1, 2)
KEYS = [b"%03d" % number for number in range(120)]
LISTINGS = [LeaseTimeToLive(lease, True) for lease in LEASES * 2]


@pytest.fixture(autouse=True)
def _leased_keys(store: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(key_listing, "KEYS_AT_ONCE", 4)
    run(store, *(LeaseGrant(lease, 60) for lease in LEASES))
    run(store, *(put(key, b"", lease=number % 3) for number, key in enumerate(KEYS)))


@pytest.mark.parametrize("seed", range(5))
def test_a_paused_listing_shows_the_keys_at_its_start(store: Any, seed: int) -> None:
    rng, pauses = random.Random(seed), 0
    expected = tuple(read(store, listing) for listing in LISTINGS)
    assert [result[-1] for result in expected] == [tuple(KEYS[1::3]), tuple(KEYS[2::3])] * 2
    slices = store.begin_read(LISTINGS, Meter(slice_keys=0))
    try:
        while True:
            next(slices)
            pauses += 1
            run(store, *(put(rng.choice(KEYS), b"", lease=rng.randrange(3)) for _ in range(9)))
            run(store, delete_range(start := rng.choice(KEYS), start[:2] + b"9"))
            if pauses == 10 + seed:
                run(store, LeaseRevoke(2), LeaseGrant(2, 5))
    except StopIteration as end:
        reply = end.value
    assert unpack(reply) == expected
    assert pauses > 3 * len(LISTINGS)


def test_many_short_listings_pause_too(store: Any) -> None:
    run(store, LeaseGrant(3, 60))
    assert list(store.begin_read([LeaseTimeToLive(3, True)] * 1000, Meter()))


def test_a_listing_stops_reading_once_its_keys_exceed_the_budget(store: Any) -> None:
    slices = store.begin_read(LISTINGS[:1], Meter(6 * FRAMING_BYTES, slice_keys=0))
    next(slices)
    with pytest.raises(BudgetExceeded):
        next(slices)


def test_a_finished_or_dropped_listing_records_no_more_changes(store: Any) -> None:
    finished, dropped = (store.begin_read(LISTINGS, Meter(slice_keys=0)) for _ in range(2))
    next(dropped)
    assert len(store._state.leases._listings) == 2
    at_once(finished)
    del dropped
    assert not store._state.leases._listings
