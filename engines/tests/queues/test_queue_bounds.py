"""However many messages wait, one request does a bounded amount of work, and the next continues."""

import pytest

from metastore.engines.tests.extended_messages import (
    FAILED,
    Extended,
    limited,
    message,
    replacement,
    settlements,
    stop,
)
from metastore.engines.tests.queues.test_queue_tags import grouped, named
from metastore.engines.tests.queues.test_queues import LEASE, QUEUE, add, ending
from metastore.transport.protocol import rules, schema
from metastore.transport.protocol.group_keys import BACKOFF, BYPASSED, bypassed_key, digest
from metastore.transport.protocol.operations import Claim, Ending
from metastore.transport.protocol.queue_keys import BODIES, CANCELLED, DUE


@pytest.fixture
def machine():
    return Extended()


@pytest.fixture
def small_budget(monkeypatch):
    """Returns a function that limits each request to the work of that many messages."""
    return lambda count: monkeypatch.setattr(rules, "WORK_MAX", count * rules.MESSAGE_WORK)


@pytest.mark.parametrize("options", [{}, {"group": b"g"}, {"group": b"g", "limit": 3}])
def test_an_expired_backlog_is_deleted_in_batches(machine, options):
    machine.run(*[message(expires_ms=1, **options)] * (2 * rules.PASSED_MAX + 9))
    machine.now_ms += 1
    claims = [machine.claim() for _ in range(3)]
    assert [claimed[9] for claimed in claims] == [rules.PASSED_MAX, rules.PASSED_MAX, 9]
    assert [claimed[3] for claimed in claims] == [machine.now_ms] * 3
    assert machine.keys() == []


@pytest.mark.parametrize("group", [b"", b"g"])
def test_expired_messages_count_against_the_budget(machine, small_budget, group):
    machine.run(*[message(group=group, expires_ms=1)] * 100)
    machine.now_ms += 1
    small_budget(10)
    machine.run(*[Claim(QUEUE, 1, LEASE, None)] * 20)
    assert 89 <= len(machine.under(BODIES)) <= 91


def test_messages_without_a_slot_join_their_group_in_batches(machine, monkeypatch):
    monkeypatch.setattr(rules, "PASSED_MAX", 10)
    machine.run(limited(limit=1), *[limited(limit=1, delay_ms=1)] * 25)
    machine.claim()
    machine.now_ms += 2
    machine.run(add(b"other"))
    for left in (15, 5):
        assert (machine.claim()[3:5], len(machine.under(BACKOFF))) == ((machine.now_ms, ()), left)
    assert machine.bodies(1) == [b"other"]


def test_the_notes_of_retries_that_join_their_group_count_like_bodies(machine):
    machine.run(*[limited(limit=4)] * 4)
    machine.run(*settlements(machine.claim(4), Ending.RETRY, 1, bytes(rules.CLAIM_BYTES_MAX // 2)))
    machine.now_ms += 1
    for _ in range(4):  # promotes all retries, and lets none join
        machine.run(add(priority=1), Claim(QUEUE, 1, LEASE, None))
    machine.claim()
    assert len(machine.under(BACKOFF)) == 3


def test_slots_that_a_request_cannot_fill_are_filled_by_the_next_one(machine, small_budget):
    groups = (b"a", b"b", b"c")
    for group in groups:
        machine.run(grouped(b"", group), message(group=group, limit=1))
        machine.run(*[message(group=group, limit=20)] * 30)
    firsts = machine.claim(3)
    small_budget(20)
    assert all(result[2] for result in machine.run(*settlements(firsts, Ending.DONE)))
    assert len(machine.under(DUE)) == 10 + len(groups)
    small_budget(1_000)
    claimed = machine.claim(99)
    machine.run(*dict(zip(claimed[7], settlements(claimed, Ending.DONE), strict=True)).values())
    assert len(machine.under(DUE)) == 20 * len(groups)


def test_a_cancellation_by_name_continues_behind_the_runs_that_it_has_marked(machine, small_budget):
    for _ in range(25):
        machine.run(message(name=b"n"), Claim(QUEUE, 1, LEASE, None))
    small_budget(10)
    results = [machine.one(stop(name=b"n"))[2:] for _ in range(3)]
    assert results == [(True, True), (True, True), (True, False)]
    assert len(machine.under(CANCELLED)) == 25


def test_forged_marks_of_a_name_are_read_within_the_budget_and_deleted(machine, small_budget):
    size_bytes = 4 * rules.MESSAGE_WORK
    for number in range(20):
        machine.run(
            schema.put(QUEUE + bypassed_key(digest(b"n"), b"%d" % number), bytes(size_bytes))
        )
    small_budget(10)
    machine.run(schema.txn([], [replacement()] * 9))
    assert machine.work < rules.WORK_MAX + 3 * size_bytes
    while machine.one(stop(name=b"n"))[3]:
        pass
    assert machine.under(BYPASSED) == machine.keys() == []


def test_the_duplicates_of_a_transaction_read_and_rewrite_their_message_once(machine):
    first = message(bytes(100_000), name=b"n", expires_ms=1)
    duplicates = [message(name=b"n", expires_ms=number) for number in range(2, 100)]
    machine.run(schema.txn([], [first, *duplicates]))
    assert machine.work < 2 * len(first.value)


def test_a_cancelled_run_ends_although_its_request_reads_no_more_bodies(machine, small_budget):
    machine.run(add(bytes(6 * rules.MESSAGE_WORK)), named())
    large, running = machine.claim(), machine.claim()
    machine.run(stop(name=b"n"))
    small_budget(10)
    machine.run(ending(large, Ending.RELEASE), ending(running, Ending.RETRY, 100, FAILED))
    assert len(machine.keys()) == 2, "only the large message is left"
