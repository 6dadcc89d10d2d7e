"""Compares what different clients have read and written. Every contradiction must be detected."""

import pytest

from metastore.client.results import KeyValue
from metastore.testing.simulator.clients.observations import Sightings
from metastore.testing.simulator.simulation import Violation


def item(value: bytes = b"v", key: bytes = b"k", *, created: int = 3, changed: int = 5) -> KeyValue:
    return KeyValue(key, value, created, changed, 2, 0)


@pytest.fixture
def sightings() -> Sightings:
    made = Sightings()
    made.will_write(b"k", b"v")
    made.will_write(b"k", b"w")
    made.see(item(), "a", 5)
    return made


def test_consistent_observations_of_several_clients_are_accepted(sightings: Sightings) -> None:
    sightings.see(item(), "b", 9)
    sightings.acknowledge(b"k", b"v", 5, "writer")
    sightings.see(item(b"w", changed=6), "b", 9)
    assert sightings.known_between(b"k", 5, 6) == {(5, b"k"), (6, b"k")}
    assert sightings.known_between(b"other", 5, 6) == set()
    assert sightings.known_between(b"k", 6, 9) == {(6, b"k")}


@pytest.mark.parametrize(
    ("seen", "revision", "words"),
    [
        (item(b"w"), 9, "of the same revision"),
        (item(created=4), 9, "of the same revision"),
        (item(b"w", changed=8), 7, "from a store at revision 7"),
        (item(b"w", created=8, changed=7), 9, "before it was created"),
        (item(b"w", created=0, changed=7), 9, "before it was created"),
        (item(b"x", changed=7), 9, "nobody wrote"),
        (item(b"w", b"l", changed=7), 9, "written to another key"),
    ],
)
def test_a_read_that_contradicts_earlier_reads_or_writes_is_detected(
    sightings: Sightings, seen: KeyValue, revision: int, words: str
) -> None:
    with pytest.raises(Violation, match=words):
        sightings.see(seen, "b", revision)


def test_an_acknowledged_write_that_differs_from_an_earlier_read_is_detected(
    sightings: Sightings,
) -> None:
    with pytest.raises(Violation, match="it was read as"):
        sightings.acknowledge(b"k", b"w", 5, "writer")


def test_an_acknowledged_deletion_that_differs_from_an_earlier_read_is_detected(
    sightings: Sightings,
) -> None:
    with pytest.raises(Violation, match="it was read as"):
        sightings.acknowledge(b"k", None, 5, "deleter")


def test_a_read_that_differs_from_an_acknowledged_write_is_detected(sightings: Sightings) -> None:
    sightings.acknowledge(b"k", b"v", 7, "writer")
    with pytest.raises(Violation, match="it was read as"):
        sightings.see(item(b"w", changed=7), "b", 9)


def test_two_writes_with_the_same_revision_are_detected(sightings: Sightings) -> None:
    sightings.acknowledge(b"k", b"w", 8, "one")
    with pytest.raises(Violation, match="so did one"):
        sightings.acknowledge(b"k", b"v", 8, "other")


@pytest.mark.parametrize("version", [1, 4])
def test_a_counter_outside_the_range_of_possible_values_is_detected(
    sightings: Sightings, version: int
) -> None:
    tally = sightings.tally(b"c")
    tally.started, tally.done, tally.refused = 4, 2, 1
    for possible in (2, 3):
        sightings.check_counter(b"c", possible, 2, "a")
    with pytest.raises(Violation, match=f"with version {version}"):
        sightings.check_counter(b"c", version, 2, "a")
