"""Groups and unique names in the state machine. The client's test_group_model.py combines them."""

from typing import Any

import pytest

from metastore.engines.meta_rows import TAGS_ROW
from metastore.engines.tests.queues.test_queues import LEASE, QUEUE, Timed, add, ending
from metastore.transport.protocol import rules, schema
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.group_keys import BLOCKED, GROUPS, NAMES, TAGS, Name, Tag, digest
from metastore.transport.protocol.operations import (
    Alarm,
    Cancel,
    Claim,
    Ending,
    LeaderAlarm,
    LeaseGrant,
    LeaseRevoke,
    Requeue,
    TaggedEnqueue,
)
from metastore.transport.protocol.queue_keys import BODIES, DUE, READY, TIMED, dead_key, ready_key

DAY_MS = 86_400_000


class Tagged(Timed):
    def send_id(self, operation: TaggedEnqueue) -> bytes:
        return self.one(operation)[2][-20:]

    def is_duplicate(self, operation: TaggedEnqueue) -> bool:
        return self.one(operation)[3]

    def claim(self, count: int = 1) -> Any:
        return self.one(Claim(QUEUE, count, LEASE, None))

    def lose_claims(self) -> None:
        self.run(LeaseRevoke(LEASE), LeaseGrant(LEASE, 60))

    def drain(self) -> list[bytes]:
        bodies = []
        while (claimed := self.claim())[3] or claimed[4]:
            if claimed[4]:
                bodies.append(claimed[4][0][3])
                self.run(ending(claimed, Ending.DONE))
        return bodies


@pytest.fixture
def machine() -> Tagged:
    made = Tagged()
    made.run(LeaseGrant(LEASE, 60))
    return made


def grouped(body: bytes, group: bytes = b"g", priority: int = 0) -> TaggedEnqueue:
    return TaggedEnqueue(QUEUE, body, 0, 0, priority, 0, group, b"", 0)


def named(name: bytes = b"n", window_ms: int = 0) -> TaggedEnqueue:
    return TaggedEnqueue(QUEUE, name, 0, 0, 0, 0, b"", name, window_ms)


def test_a_group_delivers_one_message_at_a_time_in_order(machine: Tagged) -> None:
    machine.run(schema.txn([], [grouped(b"1"), grouped(b"2", priority=9)]), grouped(b"3"))
    first = machine.claim(9)
    assert ([row[3] for row in first[4]], first[7], machine.bodies()) == ([b"1"], (b"g",), [])
    machine.run(ending(first, Ending.RETRY, 500))
    assert machine.bodies() == []
    machine.now_ms += 500
    assert machine.drain() == [b"1", b"2", b"3"]
    assert machine.keys() == []


def test_the_next_message_joins_the_end_of_the_queue_with_its_priority(machine: Tagged) -> None:
    machine.run(grouped(b"1"), grouped(b"2"), grouped(b"3", priority=1))
    machine.run(grouped(b"idle", b"other"), add(b"plain"))
    assert machine.drain() == [b"1", b"idle", b"plain", b"2", b"3"]


def test_a_requeued_dead_letter_joins_the_end_of_its_group(machine: Tagged) -> None:
    dead = machine.send_id(grouped(b"1"))
    machine.run(grouped(b"2"), grouped(b"3"))
    machine.run(ending(machine.claim(), Ending.DEAD))
    assert not machine.one(Cancel(QUEUE, dead))[2]
    following = machine.claim()
    assert [row[3] for row in following[4]] == [b"2"]
    machine.run(ending(following, Ending.RELEASE))
    assert [machine.one(Requeue(QUEUE, dead))[2] for _ in range(2)] == [True, False]
    machine.run(grouped(b"4"))
    assert machine.drain() == [b"2", b"3", b"1", b"4"]


def test_a_late_success_advances_the_group_only_when_no_worker_has_the_message(
    machine: Tagged,
) -> None:
    late = machine.send_id(grouped(b"1"))
    machine.claim()
    machine.lose_claims()
    again = machine.claim()
    machine.run(schema.delete_range(QUEUE + BODIES + late), grouped(b"2"), Cancel(QUEUE, late))
    assert machine.bodies() == []
    machine.run(ending(again, Ending.RETRY, DAY_MS))
    assert machine.drain() == [b"2"]


def test_a_claim_that_drops_a_first_message_finds_the_next_one_despite_its_cursor(
    machine: Tagged,
) -> None:
    for number in range(50):
        machine.run(add(b"taken", delay_ms=1, priority=number % 2))
    machine.now_ms += 5
    machine.run(cancel := machine.put(add()))
    first = machine.send_id(grouped(b"1", priority=1))
    machine.run(grouped(b"2", priority=1), schema.delete_range(QUEUE + BODIES + first), cancel)
    claimed = machine.claim(250)
    assert (len(claimed[4]), claimed[3]) == (50, machine.now_ms)
    assert machine.bodies() == [b"2"]


def test_old_requeues_keep_their_places_beside_a_first_message_without_a_body(
    machine: Tagged,
) -> None:
    """A log can requeue with plain writes. The group ends and begins again within one claim."""
    dead = [machine.send_id(grouped(body, priority=1)) for body in (b"1", b"2")]
    machine.run(ending(machine.claim(), Ending.DEAD))
    machine.run(ending(machine.claim(), Ending.DEAD), grouped(b"done"))
    late = machine.send_id(grouped(b"late"))
    machine.run(ending(machine.claim(), Ending.DONE), schema.delete_range(QUEUE + BODIES + late))
    for one in dead:
        machine.run(schema.delete_range(QUEUE + dead_key(one, 1)))
        machine.run(schema.put(QUEUE + ready_key(one, 0, 1), b"0"))
    assert machine.bodies() == []
    assert machine.drain() == [b"1", b"2"]


def test_a_put_continues_a_group_whose_first_message_an_old_purge_has_deleted(
    machine: Tagged,
) -> None:
    first = machine.send_id(grouped(b"1"))
    machine.run(grouped(b"2"))
    purged = (BODIES + first, ready_key(first, machine.now_ms))
    machine.run(*(schema.delete_range(QUEUE + key) for key in purged), grouped(b"3"))
    assert machine.drain() == [b"2", b"3"]
    assert machine.keys() == []


def test_the_work_of_a_message_does_not_depend_on_the_backlog(machine: Tagged) -> None:
    def work_of_one() -> float:
        settle = ending(machine.claim(), Ending.DONE)
        claim_work = machine.work
        machine.run(settle, grouped(b"m"))
        return claim_work + machine.work

    machine.run(*[grouped(b"m")] * 10)
    few = max(work_of_one() for _ in range(3))
    machine.run(*[grouped(b"m")] * 3000)
    assert work_of_one() < 1.1 * few


def test_a_name_rejects_duplicates_only_while_its_message_waits(machine: Tagged) -> None:
    first, second = machine.one(schema.txn([], [named(), named()]))[3]
    assert (first[3], second[2:]) == (False, (first[2], True))
    machine.run(ending(machine.claim(), Ending.RETRY))
    assert machine.is_duplicate(named())
    running = machine.claim()
    assert not machine.is_duplicate(named())
    machine.run(ending(running, Ending.DONE))
    assert machine.is_duplicate(named()), "the name now belongs to the second message"
    assert machine.drain() == [b"n"]
    assert machine.keys() == []


@pytest.mark.parametrize("is_retried", [False, True])
def test_a_message_whose_claim_was_lost_rejects_no_duplicate(
    machine: Tagged, is_retried: bool
) -> None:
    machine.run(named())
    machine.claim()
    machine.lose_claims()
    if is_retried:  # resets the number of claims
        machine.run(ending(machine.claim(), Ending.RETRY))
    assert not machine.is_duplicate(named())


def test_a_requeued_message_rejects_no_duplicate(machine: Tagged) -> None:
    put = TaggedEnqueue(QUEUE, b"", 0, 0, 0, 0, b"g", b"n", 1000)
    dead = machine.send_id(put)
    machine.run(ending(machine.claim(), Ending.DEAD), Requeue(QUEUE, dead))
    machine.now_ms += 1000
    assert not machine.is_duplicate(put)


def test_a_window_counts_from_the_sending_and_outlasts_its_message(machine: Tagged) -> None:
    machine.run(Cancel(QUEUE, machine.send_id(named(window_ms=1000))))
    machine.now_ms += 999
    assert machine.is_duplicate(named(window_ms=DAY_MS))
    machine.now_ms += 1
    assert not machine.is_duplicate(named(window_ms=1000))
    assert machine.drain() == [b"n"]
    assert machine.is_duplicate(named()), "the expiry of the first window has deleted the second"


def test_a_clock_that_goes_back_does_not_keep_a_name_blocked(machine: Tagged) -> None:
    machine.now_ms += 365 * DAY_MS
    machine.run(Cancel(QUEUE, machine.send_id(named(window_ms=1000))))
    machine.now_ms -= 365 * DAY_MS
    assert machine.is_duplicate(named())
    machine.now_ms += 1000
    assert not machine.is_duplicate(named())


@pytest.mark.parametrize("is_in_txn", [False, True])
def test_the_puts_that_a_full_store_refuses_delete_expired_names(
    machine: Tagged, is_in_txn: bool
) -> None:
    machine.run(*(named(b"%d" % number, 1000) for number in range(rules.FULL_VISITS_MAX + 9)))
    machine.drain()
    machine.lead(LeaderAlarm(Alarm.NOSPACE, True))
    machine.now_ms += 1000
    put = schema.txn([], [named()]) if is_in_txn else named()
    for keys_left in (2 * 9 + 1, 0):
        assert machine.one(put)[1] == Reason.NO_SPACE.name
        assert len(machine.keys()) == keys_left


def test_tags_count_only_once_the_store_has_used_cluster_version_2(machine: Tagged) -> None:
    message_id = machine.put(add()).message_id
    machine.run(schema.put(QUEUE + TAGS + message_id, Tag(message_id, 0, 0, b"", b"g").encode()))
    claimed = machine.claim()
    assert (len(claimed), len(claimed[4])) == (7, 1), "the reply is that of cluster version 1"
    assert TAGS_ROW not in dict(machine.state.meta_rows())
    machine.run(named())
    assert TAGS_ROW in dict(machine.state.meta_rows())
    machine.reload()
    assert machine.state.keys.has_tags


def test_a_name_ignores_another_message_that_has_got_its_id_after_a_load(machine: Tagged) -> None:
    other_id = machine.send_id(named(b"other"))
    loaded = Name(other_id, expires_ms=0).encode()
    machine.run(schema.put(QUEUE + NAMES + digest(b"loaded"), loaded))
    assert not machine.is_duplicate(named(b"loaded"))


def test_a_load_in_the_order_of_the_keys_stores_a_group_before_its_first_message() -> None:
    assert min(TAGS, BLOCKED, BODIES) > GROUPS
    assert max(TAGS, BLOCKED, BODIES) < min(DUE, READY, TIMED)


def test_a_cancel_without_an_id_deletes_expired_names_in_a_full_store(machine: Tagged) -> None:
    machine.run(*(named(b"%d" % number, 1000) for number in range(rules.FULL_VISITS_MAX + 9)))
    machine.drain()
    machine.lead(LeaderAlarm(Alarm.NOSPACE, True))
    assert not machine.one(Cancel(QUEUE, b""))[2], "no window has ended"
    machine.now_ms += 1000
    assert [machine.one(Cancel(QUEUE, b""))[2] for _ in range(2)] == [True, False]
    assert not machine.keys()
