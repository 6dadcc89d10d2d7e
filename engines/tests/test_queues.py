"""Enqueue, Claim and Settle: the order of messages, the time of the leader, and the costs."""

import random
from typing import Any
from unittest.mock import Mock

import pytest
from msgspec import structs

from metastore.base.decoding import unpack
from metastore.engines import queues
from metastore.engines.contract import LogRecord
from metastore.engines.reading import write_costs
from metastore.engines.tests.state_machine import Machine
from metastore.engines.validation import NO_SUCH_LEASE
from metastore.transport.protocol import schema
from metastore.transport.protocol.operations import (
    Claim,
    Compact,
    Ending,
    Enqueue,
    LeaseGrant,
    LeaseRevoke,
    Operation,
    Settle,
)
from metastore.transport.protocol.results import Code

QUEUE = b"q/#"
LEASE = 7


class Timed(Machine):
    """A state whose leader has the time `now_ms`."""

    now_ms = 1_000_000

    def run(self, *operations: Operation) -> Any:
        (reply,) = self.apply(schema.encode_batch([schema.encode_request(operations)], self.now_ms))
        return unpack(reply)

    def bodies(self, limit: int = 10) -> list[bytes]:
        return [row[3] for row in self.one(Claim(QUEUE, limit, LEASE))[4]]


@pytest.fixture
def machine() -> Timed:
    made = Timed()
    made.run(LeaseGrant(LEASE, 60))
    return made


def add(body: bytes = b"", delay_ms: int = 0, at_ms: int = 0) -> Enqueue:
    return Enqueue(QUEUE, body, delay_ms, at_ms, False)


def ending(claimed: Any, kind: Ending, delay_ms: int = 0, note: bytes = b"") -> Settle:
    return Settle(QUEUE, claimed[4][0][0], LEASE, claimed[1], kind, delay_ms, note)


def test_messages_are_claimed_in_the_order_in_which_they_became_due(machine: Timed) -> None:
    machine.run(add(b"late", 500), add(b"soon", at_ms=1_000_100), add(b"first"), add(b"past", 0, 1))
    machine.now_ms += 200
    machine.run(schema.txn([], [add(b"new"), add(b"newer")]))
    assert machine.bodies() == [b"first", b"past", b"soon", b"new", b"newer"]
    machine.now_ms += 299
    assert machine.one(Claim(QUEUE, 1, LEASE))[2:] == (1_000_499, 1_000_500, (), False)
    machine.now_ms += 1
    assert machine.bodies() == [b"late"]


def test_a_clock_that_goes_back_neither_hides_nor_reorders_messages_without_a_delay(
    machine: Timed,
) -> None:
    machine.run(add(b"first"))
    machine.now_ms -= 900_000
    machine.run(add(b"second"))
    assert machine.bodies() == [b"first", b"second"]


def test_claims_count_until_a_result_and_a_release_does_not(machine: Timed) -> None:
    machine.run(add())
    claim = Claim(QUEUE, 1, LEASE)
    machine.run(claim, LeaseRevoke(LEASE))
    assert machine.one(claim) == structs.astuple(NO_SUCH_LEASE)
    machine.run(LeaseGrant(LEASE, 60))
    machine.run(ending(machine.one(claim), Ending.RELEASE))
    claimed = machine.one(claim)
    assert claimed[4][0][1:3] == (2, b"")
    machine.run(ending(claimed, Ending.RETRY, 50, b"1 note"))
    assert machine.bodies() == []
    machine.now_ms += 50
    claimed = machine.one(claim)
    assert claimed[4][0][1:3] == (1, b"1 note")
    machine.run(ending(claimed, Ending.DONE))
    assert machine.keys() == []


def test_only_its_own_claim_can_be_settled(machine: Timed) -> None:
    machine.run(add())
    old = machine.one(Claim(QUEUE, 1, LEASE))
    machine.run(ending(old, Ending.RELEASE))
    done = ending(machine.one(Claim(QUEUE, 1, LEASE)), Ending.DONE)
    results = machine.run(ending(old, Ending.DONE), structs.replace(done, lease=8), done, done)
    assert [result[2] for result in results] == [False, False, True, False]


def test_keys_of_other_programs_do_not_stop_a_queue(machine: Timed) -> None:
    without_body = machine.one(add(b"deleted"))[3]
    machine.run(schema.delete_range(without_body), schema.put(QUEUE + b"ready/0", b""), add(b"a"))
    assert machine.bodies() == [b"a"]
    assert machine.state.keys.records.get(QUEUE + b"ready/0") is None, "each claim would skip it"


def test_a_claim_is_limited_in_bytes(machine: Timed, monkeypatch: pytest.MonkeyPatch) -> None:
    machine.run(*[add(bytes(600_000))] * 4)
    assert len(machine.bodies()) == 2
    monkeypatch.setattr(write_costs, "READ_BYTES_MAX", 700_000)
    revision = machine.state.keys.revision
    assert machine.one(Claim(QUEUE, 2, LEASE))[0] == Code.INVALID_ARGUMENT
    assert machine.state.keys.revision == revision


def test_a_claim_visits_neither_delayed_messages_nor_the_claims_of_all_others(
    machine: Timed, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine.run(*[add(delay_ms=1)] * 1000, *[add()] * 500)
    records = machine.state.keys.records
    get = Mock(wraps=records.get)
    monkeypatch.setattr(records, "get", get)
    machine.run(*[Claim(QUEUE, 1, LEASE)] * 500)
    assert get.call_count < 6 * 500


@pytest.mark.parametrize("seed", range(3))
def test_cursors_never_change_the_result_of_a_claim(
    store: Any, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A replica that has just started has no cursors, and must still agree with the others."""
    monkeypatch.setattr(queues, "CURSOR_SKIPS_MIN", 0)
    rng, restarted, places = random.Random(seed), Machine(), [b""]
    for index in range(1, 600):
        claim, revision = Claim(QUEUE, rng.randrange(4), 0), restarted.state.keys.revision
        place, kind, delay_ms = rng.choice(places[-30:]), rng.choice(list(Ending)), rng.randrange(3)
        choices = [claim, claim, claim, add(), add(delay_ms=rng.randrange(1, 20))]
        choices += [Settle(QUEUE, place, 0, revision, kind, delay_ms, b"")]
        chosen = Compact(revision, True) if index % 50 == 0 else rng.choice(choices)
        now_ms = index + rng.randrange(30)  # sometimes goes back
        data = schema.encode_batch([schema.encode_request([chosen])], now_ms)
        restarted.state.queues.cursors.clear()
        replies = restarted.apply(data)
        assert store.apply([LogRecord(1, index, 0, data)])[0].replies == replies
        if chosen is claim:
            places += [row[0] for row in unpack(replies[0])[0][4]]
