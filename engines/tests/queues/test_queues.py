"""The queue operations: the order of messages, the time of the leader, limits, and the costs."""

import random
from collections.abc import Iterable
from typing import Any
from unittest.mock import Mock

import pytest
from msgspec import structs

from metastore.base.decoding import unpack
from metastore.engines.contract import LogRecord
from metastore.engines.queues.search import CURSOR_ROW
from metastore.engines.records import at_once
from metastore.engines.state import State
from metastore.engines.tests.engines_under_test import run
from metastore.engines.tests.state_machine import Machine
from metastore.engines.writing.validation import NO_SUCH_LEASE
from metastore.transport.protocol import rules, schema
from metastore.transport.protocol.operations import (
    Cancel,
    Claim,
    Compact,
    Ending,
    Enqueue,
    LeaseGrant,
    LeaseRevoke,
    Operation,
    Settle,
)
from metastore.transport.protocol.queue_keys import BODIES, PAUSED, TAKEN, ready_key
from metastore.transport.protocol.rules import PRIORITY_MAX, PRIORITY_MIN

QUEUE = b"q/#"
LEASE = 7


class Timed(Machine):
    """A state whose leader has the time `now_ms`."""

    now_ms = 1_000_000

    def run(self, *operations: Operation) -> Any:
        (reply,) = self.apply(schema.encode_batch([schema.encode_request(operations)], self.now_ms))
        return unpack(reply)

    def bodies(self, limit: int = 10) -> list[bytes]:
        return [row[3] for row in self.one(Claim(QUEUE, limit, LEASE, None))[4]]

    def put(self, operation: Enqueue) -> Cancel:
        """Adds a message, and returns the operation that cancels it."""
        return Cancel(QUEUE, self.one(operation)[3].removeprefix(QUEUE + BODIES))

    @property
    def work(self) -> float:
        """The work of the last request."""
        return rules.WORK_MAX - self.state.keys.meter.work_left


@pytest.fixture
def machine() -> Timed:
    made = Timed()
    made.run(LeaseGrant(LEASE, 60))
    return made


def add(body: bytes = b"", delay_ms: int = 0, at_ms: int = 0, priority: int = 0) -> Enqueue:
    return Enqueue(QUEUE, body, delay_ms, at_ms, priority, 0)


def ending(claimed: Any, kind: Ending, delay_ms: int = 0, note: bytes = b"") -> Settle:
    return Settle(QUEUE, claimed[4][0][0], LEASE, claimed[1], kind, delay_ms, note)


def test_messages_are_claimed_in_the_order_in_which_they_became_due(machine: Timed) -> None:
    machine.run(add(b"late", 500), add(b"soon", at_ms=1_000_100), add(b"first"), add(b"past", 0, 1))
    machine.now_ms += 200
    machine.run(schema.txn([], [add(b"new"), add(b"newer")]))
    assert machine.bodies() == [b"first", b"past", b"soon", b"new", b"newer"]
    machine.now_ms += 299
    assert machine.one(Claim(QUEUE, 1, LEASE, None))[2:] == (1_000_499, 1_000_500, (), False, None)
    machine.now_ms += 1
    assert machine.bodies() == [b"late"]


def test_a_clock_that_goes_back_neither_hides_nor_reorders_messages_without_a_delay(
    machine: Timed,
) -> None:
    machine.run(add(b"first"))
    machine.now_ms -= 900_000
    machine.run(add(b"second"))
    assert machine.bodies() == [b"first", b"second"]


def test_due_messages_are_claimed_by_priority_and_then_by_their_waiting_time(
    machine: Timed,
) -> None:
    machine.run(add(b"last", priority=PRIORITY_MIN), add(b"usual"), add(b"high 1", priority=1))
    machine.run(add(b"low", 10, priority=-1), add(b"high 2", 20, priority=1))
    machine.run(add(b"first", 30, priority=PRIORITY_MAX), add(b"not due", 99, priority=2))
    machine.now_ms += 50
    machine.run(add(b"high 3", priority=1))
    found = machine.bodies(1) + machine.bodies()
    assert found == [b"first", b"high 1", b"high 2", b"high 3", b"usual", b"low", b"last"]


def test_a_claim_promotes_a_limited_number_of_delayed_messages_and_the_next_one_continues(
    machine: Timed, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rules, "PROMOTED_MAX", 10)
    machine.run(*[add(b"usual", 1)] * 25, add(b"urgent", 2, priority=1))
    machine.now_ms += 2
    assert [machine.bodies(1)[0] for _ in range(4)] == [b"usual", b"usual", b"urgent", b"usual"]
    assert machine.bodies(100) == [b"usual"] * 22


def test_a_slot_stays_free_until_all_due_messages_are_promoted(
    machine: Timed, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rules, "PROMOTED_MAX", 10)
    machine.run(*[add(b"usual", 1)] * 25, add(b"urgent", 2, priority=1), add(b"later", 3))
    machine.now_ms += 2
    *early, last = (machine.one(Claim(QUEUE, 1, LEASE, 1)) for _ in range(3))
    assert [(one[3], one[4], one[6]) for one in early] == [(machine.now_ms, (), 1)] * 2
    assert last[4][0][3] == b"urgent"


def test_the_promotion_of_delayed_messages_counts_as_work(
    machine: Timed, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine.run(*[add(delay_ms=1)] * 100)
    machine.now_ms += 1
    monkeypatch.setattr(rules, "WORK_MAX", 11 * rules.MESSAGE_WORK)
    assert machine.run(*[Claim(QUEUE, 1, LEASE, None)] * 20)[-1][3] == machine.now_ms
    assert len(machine.state.keys.records.select(QUEUE + b"due/", QUEUE + b"due0", 100)) == 11


def test_the_reads_of_a_claim_depend_neither_on_the_backlog_nor_on_its_priorities() -> None:
    def reads(priorities: Iterable[int]) -> float:
        machine = Timed()
        adds = [add(b"", delay_ms, 0, one) for one in priorities for delay_ms in (0, 1, 1000)]
        machine.run(LeaseGrant(LEASE, 60), *adds)
        machine.now_ms += 1
        machine.run(*[Claim(QUEUE, 1, LEASE, None)] * 4)
        assert len(machine.bodies(1)) == 1
        return machine.work // rules.KEY_WORK

    many = reads([*range(PRIORITY_MIN, PRIORITY_MAX + 1)] * 4)
    few = reads([*range(PRIORITY_MAX - 4, PRIORITY_MAX + 1)] * 4)
    assert many == few


def test_claims_count_until_a_result_and_a_release_does_not(machine: Timed) -> None:
    machine.run(add())
    claim = Claim(QUEUE, 1, LEASE, None)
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
    old = machine.one(Claim(QUEUE, 1, LEASE, None))
    machine.run(ending(old, Ending.RELEASE))
    done = ending(machine.one(Claim(QUEUE, 1, LEASE, None)), Ending.DONE)
    results = machine.run(ending(old, Ending.DONE), structs.replace(done, lease=8), done, done)
    assert [result[2] for result in results] == [False, False, True, False]


def test_keys_of_other_programs_do_not_stop_a_queue(machine: Timed) -> None:
    without_body = machine.one(add(b"deleted"))[3]
    machine.run(schema.delete_range(without_body), schema.put(QUEUE + b"ready/0", b""), add(b"a"))
    assert machine.bodies() == [b"a"]
    assert machine.state.keys.records.get(QUEUE + b"ready/0") is None, (
        "the foreign key must be deleted"
    )


def test_a_claim_is_limited_in_bytes_but_returns_at_least_one_message(machine: Timed) -> None:
    machine.run(*[add(bytes(400_000))] * 3, add(bytes(2_000_000)), add())
    assert [len(machine.bodies()) for _ in range(4)] == [2, 1, 1, 1]


def test_no_content_of_the_queues_gets_a_claim_or_a_release_refused(
    store: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rules, "READ_BYTES_MAX", 3_000_000)
    names = [b"q%d/" % number for number in range(5)]
    for name in names:
        run(store, Enqueue(name, bytes(900_000), 0, 0, 0, 0))
    claims = [Claim(name, 1, 0, None) for name in names]
    results = run(store, *claims)
    assert [len(result[4]) for result in results] == [1, 1, 1, 0, 0]
    assert results[-1][3] == results[-1][2], "the next claim must be due at once"
    results = (*results[:3], *run(store, *claims[3:]))
    taken = [(name, result[4][0][0]) for name, result in zip(names, results, strict=True)]
    for name, index_key in taken:
        run(store, schema.put(name + index_key, b"1 " + bytes(900_000)))
    releases = [
        Settle(name, index_key, 0, 1 << 62, Ending.RELEASE, 0, b"") for name, index_key in taken
    ]
    assert [result[2] for result in run(store, *releases)] == [True] * 5
    run(store, schema.put(b"".join(taken[0]), b"0 " + bytes(2_500_000)))
    assert run(store, claims[0])[0][4][0][2:] == (b"", bytes(900_000)), (
        "a forged note must be dropped"
    )


def test_a_request_skips_a_limited_number_of_claimed_messages_and_the_next_one_continues(
    store: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rules, "WORK_MAX", 100 * (rules.SKIP_WORK + rules.KEY_WORK))
    index_keys = [ready_key(b"%020d" % number, 0) for number in range(250)]
    run(
        store, *(schema.put(QUEUE + part + one, b"") for one in index_keys for part in (b"", TAKEN))
    )
    run(store, add(b"free"))
    for _ in range(2):
        for _, _, now_ms, due_ms, messages, *_ in run(store, *[Claim(QUEUE, 1, 0, None)] * 50):
            assert (due_ms, messages) == (now_ms, ())
    assert run(store, Claim(QUEUE, 1, 0, None))[0][4][0][3] == b"free"


def test_a_released_message_does_not_make_the_next_claim_skip_all_others(
    machine: Timed, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine.run(*[add()] * 250)
    release = structs.replace(
        ending(machine.one(Claim(QUEUE, 250, LEASE, None)), Ending.RELEASE), token=1 << 62
    )
    get = Mock(wraps=machine.state.keys.records.get)
    monkeypatch.setattr(machine.state.keys.records, "get", get)
    results = machine.run(*[release, Claim(QUEUE, 1, LEASE, None)] * 100)
    assert [len(claimed[4]) for claimed in results[1::2]] == [1] * 100
    assert get.call_count < 20 * 100


def test_the_cursors_are_part_of_a_snapshot(machine: Timed) -> None:
    machine.run(*[add()] * 20, Claim(QUEUE, 20, LEASE, None))
    rows = list(machine.state.meta_rows())
    assert any(name.startswith(CURSOR_ROW) for name, _ in rows)
    assert list(State(machine.state.keys.records, rows).meta_rows()) == rows


def test_a_claim_visits_neither_delayed_messages_nor_the_claims_of_all_others(
    machine: Timed, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine.run(*[add(delay_ms=1)] * 1000, *[add()] * 500)
    get = Mock(wraps=machine.state.keys.records.get)
    monkeypatch.setattr(machine.state.keys.records, "get", get)
    machine.run(*[Claim(QUEUE, 1, LEASE, None)] * 500)
    assert get.call_count < 8 * 500


@pytest.mark.parametrize("seed", range(3))
def test_a_cursor_never_hides_a_free_message(
    store: Any, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Within the work limit, the results must equal those of a search from the first place."""
    monkeypatch.setattr(rules, "CURSOR_SKIPS_MIN", 0)
    monkeypatch.setattr(rules, "FREED_MAX", 1 + seed)
    rng, restarted, index_keys = random.Random(seed), Machine(), [b""]
    for index in range(1, 600):
        claim, revision = Claim(QUEUE, rng.randrange(4), 0, None), restarted.state.keys.revision
        index_key, kind, delay_ms = (
            rng.choice(index_keys[-30:]),
            rng.choice(list(Ending)),
            rng.randrange(3),
        )
        adds = (add(b"", one, 0, rng.randrange(-1, 2)) for one in (0, rng.randrange(1, 20)))
        choices = [claim, claim, claim, *adds]
        choices += [Settle(QUEUE, index_key, 0, revision, kind, delay_ms, b"")]
        chosen = Compact(revision, True) if index % 50 == 0 else rng.choice(choices)
        now_ms = index + rng.randrange(30)  # sometimes goes back
        data = schema.encode_batch([schema.encode_request([chosen])], now_ms)
        restarted.state.cursors._cursors.clear()
        replies = restarted.apply(data)
        assert store.apply([LogRecord(1, index, 0, data)])[0].replies == replies
        if chosen is claim:
            index_keys += [row[0] for row in unpack(replies[0])[0][4]]


def test_small_cursors_do_not_displace_a_large_one(
    machine: Timed, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rules, "CURSORS_MAX", 2)
    others = [b"other%d/" % number for number in range(3)]
    machine.run(*[add()] * 100, *[Enqueue(name, b"", 0, 0, 0, 0) for name in others] * 10)
    machine.run(Claim(QUEUE, 100, LEASE, None), *(Claim(name, 10, LEASE, None) for name in others))
    assert sorted(one.skipped for one in machine.state.cursors._cursors.values()) == [10, 100]


def test_a_limit_counts_the_claims_of_all_workers(machine: Timed) -> None:
    def claim(count: int, limit: int | None, lease: int = LEASE) -> tuple[int, int | None]:
        claimed = machine.one(Claim(QUEUE, count, lease, limit))
        return len(claimed[4]), claimed[6]

    machine.run(LeaseGrant(8, 60), *[add()] * 300)
    assert [claim(2, 3, 8), claim(0, 3), claim(2, 3), claim(2, 3)] == [
        (2, 1),
        (0, 1),
        (1, 0),
        (0, 0),
    ]
    machine.run(LeaseRevoke(8))
    assert [claim(9, 3), claim(200, None), claim(1, 3)] == [(2, 0), (200, None), (0, 0)]
    assert claim(9, 205) == (2, 0)


@pytest.mark.parametrize("limit", [None, 3])
def test_a_paused_queue_has_no_free_slots(machine: Timed, limit: int | None) -> None:
    machine.run(add(), schema.put(QUEUE + PAUSED, b""))
    _, _, _, due_ms, messages, _, free_slots = machine.one(Claim(QUEUE, 1, LEASE, limit))
    assert (messages, due_ms, free_slots) == ((), None, 0)


def test_a_claim_takes_nothing_if_its_work_ends_before_it_has_counted_the_claims(
    machine: Timed, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine.run(*[add()] * 200, Claim(QUEUE, 200, LEASE, None), add(priority=1))
    monkeypatch.setattr(rules, "WORK_MAX", 100 * rules.KEY_WORK)
    _, _, now_ms, due_ms, messages, _, free_slots = machine.one(Claim(QUEUE, 1, LEASE, 200))
    assert (messages, due_ms, free_slots > 0) == ((), now_ms, True), "a retry must be due at once"


def test_the_work_of_a_limit_and_of_a_cancellation_does_not_depend_on_the_backlog() -> None:
    def work(backlog: int) -> list[float]:
        machine, found = Timed(), []
        others = [add(b"", ms, 0, priority) for ms in (0, 9) for priority in (0, 1)] * backlog
        machine.run(LeaseGrant(LEASE, 60), *others)
        cancels = [machine.put(add(delay_ms=delay_ms)) for delay_ms in (0, 9)]
        machine.run(*others)
        for operation in (*[Claim(QUEUE, 5, LEASE, 3)] * 2, *cancels):
            machine.run(operation)
            found.append(machine.work)
        return found

    assert work(10) == work(500)


def test_a_cancellation_finds_a_waiting_message_anywhere_and_leaves_no_key(machine: Timed) -> None:
    retried = machine.put(add())
    machine.run(ending(machine.one(Claim(QUEUE, 1, LEASE, None)), Ending.RETRY, 10**9))
    cancels = [
        machine.put(add(b"", delay_ms, 0, priority))
        for priority in (0, PRIORITY_MIN, 1, PRIORITY_MAX, 0, -1)
        for delay_ms in (0, 1, 10**9)
    ]
    machine.now_ms += 1
    machine.run(Claim(QUEUE, 1, LEASE, None), LeaseRevoke(LEASE))  # promotes, and its worker dies
    cancels.append(retried)
    random.Random(1).shuffle(cancels)
    for cancel in cancels:
        before = machine.keys()
        assert [result[2] for result in machine.run(cancel, cancel)] == [True, False]
        assert machine.keys() == [key for key in before if cancel.message_id not in key]
    assert machine.keys() == []


@pytest.mark.parametrize("delay_ms", [0, 1])
@pytest.mark.parametrize("kind", [Ending.DONE, Ending.DEAD])
def test_a_cancellation_changes_no_taken_finished_or_dead_message(
    machine: Timed, kind: Ending, delay_ms: int
) -> None:
    cancel = machine.put(add(delay_ms=delay_ms))
    machine.now_ms += 1
    claimed = machine.one(Claim(QUEUE, 1, LEASE, None))
    assert machine.one(cancel)[1:] == (claimed[1], False)
    revision = machine.one(ending(claimed, kind))[1]
    assert len(machine.keys()) == (2 if kind == Ending.DEAD else 0)
    machine.run(add())
    assert machine.one(cancel)[1:] == (revision + 1, False)


def test_a_message_is_finished_after_a_late_success_and_its_next_claim_leaves_no_key(
    machine: Timed,
) -> None:
    cancel = machine.put(add(delay_ms=1))
    machine.run(schema.delete_range(QUEUE + BODIES + cancel.message_id))
    assert not machine.one(cancel)[2]
    machine.now_ms += 1
    assert (machine.bodies(), machine.keys()) == ([], [])


@pytest.mark.parametrize("seed", range(20))
def test_a_peek_predicts_the_next_claim_and_changes_nothing(machine: Timed, seed: int) -> None:
    rng = random.Random(seed)
    limit, held = rng.choice([None, 3, 20]), []
    for _ in range(200):
        machine.now_ms += rng.randrange(50)
        for _ in range(rng.randrange(3)):
            machine.run(add(b"", rng.choice([0, 0, 100, 1000]), priority=rng.randrange(3)))
        if held and rng.random() < 0.6:
            index_key, token = held.pop(rng.randrange(len(held)))
            kind = rng.choice(list(Ending))
            machine.run(Settle(QUEUE, index_key, LEASE, token, kind, rng.choice([0, 200]), b""))
        is_paused = rng.random() < 0.1
        machine.run(
            schema.put(QUEUE + PAUSED, b"") if is_paused else schema.delete_range(QUEUE + PAUSED)
        )
        wanted, before = rng.randint(1, 3), list(machine.state.cursors.meta_rows())
        outlook = at_once(machine.state.claims.peek(QUEUE, limit, machine.now_ms, wanted))
        assert list(machine.state.cursors.meta_rows()) == before
        _, token, _, due_ms, messages, _, free_slots = machine.one(
            Claim(QUEUE, wanted, LEASE, limit)
        )
        held += [(row[0], token) for row in messages]
        assert outlook.free_count == len(messages)
        if len(messages) < wanted and free_slots != 0:
            assert outlook.due_ms == due_ms


def test_a_peek_behind_many_claims_stays_short_and_asks_for_one_claim(machine: Timed) -> None:
    def peek() -> int:
        outlook = at_once(machine.state.claims.peek(QUEUE, rules.QUEUE_LIMIT_MAX, 0, 1))
        assert machine.state.keys.meter.work_left > -rules.PAGE_BYTES
        return outlook.free_count

    index_keys = (ready_key(b"%020d" % number, 0) for number in range(rules.QUEUE_LIMIT_MAX - 1))
    keys = [QUEUE + kind + index_key for index_key in index_keys for kind in (b"", TAKEN)]
    for at in range(0, len(keys), rules.OPERATIONS_MAX):
        machine.run(*(schema.put(key, b"1") for key in keys[at : at + rules.OPERATIONS_MAX]))
    assert peek() == 1
    assert machine.bodies() == []
    assert peek() == 0
