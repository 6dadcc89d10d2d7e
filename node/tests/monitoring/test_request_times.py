"""The node measures how long requests take and how long followers take to reply."""

import pytest

from metastore.metrics.histogram import DURATION_BOUNDS_S, Histogram
from metastore.node.monitoring.round_trips import LOST_S, RoundTrips
from metastore.node.raft.messages import AppendEntries, Heartbeat, HeartbeatReply
from metastore.node.tests.driven_node import CLIENT, Runtime, ask, get, put
from metastore.transport.protocol import envelope, schema
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.operations import (
    Compact,
    LeaseGrant,
    Operation,
    SessionHeader,
    SessionOpen,
)


def measured(node: Runtime) -> dict[str, tuple[int, float]]:
    """Returns the number of requests and the sum of their durations, by kind."""
    by_kind = node.serving.times.by_kind
    return {
        kind: (sum(histogram.counts), round(histogram.total, 6))
        for kind, histogram in by_kind.items()
        if any(histogram.counts)
    }


def arrive(node: Runtime, at_s: float, *requests: bytes) -> None:
    """Starts a turn in which these requests arrive."""
    node.environment.now_s = node.serving.times.arrival_s = at_s
    for number, request in enumerate(requests):
        ask(node, number, request)


def test_writes_are_measured_from_their_arrival_to_their_reply(alone: Runtime) -> None:
    arrive(alone, 10.0, put(1), put(2))
    arrive(alone, 10.5, put(3))
    alone.environment.now_s = 11.0
    alone.settle()
    assert measured(alone) == {"put": (3, 2.5)}
    per_entry = alone.serving.times.writes_per_entry
    assert (sum(per_entry.counts), per_entry.total) == (1, 3)


@pytest.mark.parametrize(
    ("kind", "operations"),
    [
        ("put", [schema.put(b"k", b"v")]),
        ("delete", [schema.delete_range(b"k")]),
        ("lease", [LeaseGrant(9, 60)]),
        ("batch", [schema.put(b"k", b"v"), schema.put(b"l", b"v")]),
        ("other", [Compact(1, False)]),
    ],
)
def test_the_kind_of_a_write_is_that_of_its_only_operation(
    alone: Runtime, kind: str, operations: list[Operation]
) -> None:
    arrive(alone, 1.0, schema.encode_request(operations))
    alone.settle()
    assert measured(alone) == {kind: (1, 0.0)}


def test_the_session_of_a_write_is_not_counted_as_an_operation(alone: Runtime) -> None:
    opened = schema.encode_request([SessionOpen(7)])
    arrive(alone, 1.0, opened)
    alone.settle()
    numbered = schema.encode_request([SessionHeader(7, 1, 0), schema.put(b"k", b"v")])
    arrive(alone, 2.0, numbered)
    alone.settle()
    assert measured(alone) == {"other": (1, 0.0), "put": (1, 0.0)}


@pytest.mark.parametrize("level", [ReadLevel.LOCAL, ReadLevel.LINEARIZABLE])
def test_reads_are_measured_on_each_level(alone: Runtime, level: ReadLevel) -> None:
    alone.environment.now_s = alone.serving.times.arrival_s = 3.0
    alone.requests.request(CLIENT, envelope.Request(1, level, get()))
    if level is ReadLevel.LINEARIZABLE:
        alone.environment.now_s = 3.25
    alone.settle()
    assert measured(alone) == {"range": (1, 0.25 if level is ReadLevel.LINEARIZABLE else 0.0)}


def test_writes_without_a_known_outcome_are_counted_as_failed(leader: Runtime) -> None:
    arrive(leader, 1.0, put(1), put(2))
    leader.turn()
    leader.requests.give_up("the leader changed")
    assert leader.writes.failed_count == 2
    assert measured(leader) == {}


def test_a_value_is_counted_in_the_first_bucket_whose_bound_it_does_not_exceed() -> None:
    histogram = Histogram((1.0, 2.0))
    for value in (0.5, 1.0, 1.5, 3.0):
        histogram.add(value)
    assert (histogram.counts, histogram.total) == ([2, 1, 1], 6.0)
    assert sorted(DURATION_BOUNDS_S) == list(DURATION_BOUNDS_S)


class Peers:
    """Heartbeats to node 2, and its replies."""

    def __init__(self) -> None:
        self.now_s = 0.0
        self.times = RoundTrips(lambda: self.now_s)

    def send(self, number: int, at_s: float, term: int = 1) -> None:
        self.now_s = at_s
        beat = Heartbeat(to=2, term=term, read_sequence=number)
        self.times.on_sending({2: [AppendEntries(to=2, term=term), beat]})

    def reply(self, number: int, at_s: float, term: int = 1) -> None:
        self.now_s = at_s
        self.times.on_reply(HeartbeatReply(sender=2, term=term, read_sequence=number))

    @property
    def found(self) -> tuple[int, float]:
        histogram = self.times.by_peer.get(2, Histogram())
        return sum(histogram.counts), round(histogram.total, 6)


def test_a_round_trip_ends_with_the_reply_to_the_same_heartbeat() -> None:
    peers = Peers()
    peers.send(4, 1.0)
    peers.send(5, 1.2)  # the first one is still awaited
    peers.reply(3, 1.3)  # the reply to an earlier heartbeat
    assert peers.found == (0, 0)
    peers.reply(4, 1.5)
    peers.reply(5, 1.6)  # was not measured
    assert peers.found == (1, 0.5)


def test_a_lost_heartbeat_does_not_count_as_a_long_round_trip() -> None:
    peers = Peers()
    peers.send(4, 1.0)
    peers.send(9, 2.0 + LOST_S)
    peers.reply(9, 2.1 + LOST_S)
    assert peers.found == (1, 0.1)


def test_a_reply_that_nobody_awaits_is_ignored() -> None:
    """A faulty member can send any reply."""
    peers = Peers()
    peers.reply(0, 1.0, term=0)
    assert peers.found == (0, 0)


def test_a_new_term_starts_a_new_measurement() -> None:
    """The numbers of the heartbeats begin at 1 in each term."""
    peers = Peers()
    peers.send(100, 1.0, term=1)
    peers.reply(100, 1.5, term=2)
    peers.send(1, 2.0, term=2)
    peers.reply(1, 2.1, term=2)
    assert peers.found == (1, 0.1)
