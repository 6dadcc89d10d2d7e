"""Properties, expiry, limits per group, replacement and cancellation in the state machine. The
client's test_property_model.py combines them."""

import pytest

from metastore.engines import state
from metastore.engines.contract import FromLaterRelease
from metastore.engines.meta_rows import PROPERTIES_ROW, TAGS_ROW
from metastore.engines.tests.engines_under_test import install, run, save
from metastore.engines.tests.extended_messages import (
    FAILED,
    POSTPONED,
    Extended,
    limited,
    message,
    replacement,
    settlements,
    stop,
)
from metastore.engines.tests.queues.test_queue_tags import DAY_MS, grouped, named
from metastore.engines.tests.queues.test_queues import LEASE, QUEUE, add, ending
from metastore.transport.protocol import rules, schema
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.group_keys import (
    BACKOFF,
    BLOCKED,
    BYPASSED,
    GROUPS,
    TAGS,
    bypassed_key,
    digest,
)
from metastore.transport.protocol.operations import (
    Alarm,
    Cancel,
    Ending,
    ExtendedCancel,
    LeaderAlarm,
    Requeue,
)
from metastore.transport.protocol.properties import PROPERTIES, Properties
from metastore.transport.protocol.queue_keys import (
    BODIES,
    CANCELLED,
    DEAD,
    INDEX_KINDS,
    ready_key,
    timed_key,
)

ONLY_THE_ROW = ExtendedCancel(QUEUE, b"", b"", 0)


@pytest.fixture
def machine():
    return Extended()


# Properties


def test_a_claim_returns_the_properties_only_if_a_message_has_some(machine):
    machine.run(add(), add(), message(content=b"headers"))
    assert len(machine.claim()) == 7, "the reply is that of cluster version 1"
    assert machine.claim(2)[7:] == ((b"", b""), (b"", b"1000000 0 0 headers"), 0)


def test_a_message_does_not_inherit_loaded_properties_that_have_its_id(machine):
    machine.run(ONLY_THE_ROW)
    next_id = b"%020d" % ((machine.state.keys.revision + 2) * rules.KEYS_PER_REVISION)
    machine.run(schema.put(QUEUE + PROPERTIES + next_id, b"0 0 0 secret"))
    assert machine.send_id(grouped(b"")) == next_id
    assert machine.claim()[7:] == ((b"g",),)


def test_a_message_does_not_get_the_id_of_a_loaded_run_without_a_body(machine):
    machine.run(ONLY_THE_ROW)
    next_id = (machine.state.keys.revision + 2) * rules.KEYS_PER_REVISION
    machine.run(schema.put(QUEUE + TAGS + b"%020d" % next_id, b"0 0  g"))
    assert int(machine.one(add())[3][-20:]) == next_id + 1


def test_a_retry_that_joins_during_a_load_leaves_the_other_slots_alone(machine):
    first = machine.send_id(limited(content=b"headers"))
    machine.run(limited(delay_ms=10))
    machine.run(schema.delete_range(machine.under(b"ready/")[0][0]))  # as if it were not loaded yet
    machine.now_ms += 10
    machine.claim()
    assert len(machine.under(PROPERTIES + first)) == 1


@pytest.mark.parametrize("group", [b"", b"g"])
def test_a_dead_letter_keeps_its_content_but_not_its_expiry(machine, group):
    dead = machine.send_id(message(group=group, expires_ms=10, content=b"headers"))
    machine.run(ending(machine.claim(), Ending.DEAD))
    assert machine.properties(dead)[1:] == (0, 0, b"headers")
    assert not machine.one(stop(dead))[2]


def test_a_requeued_message_keeps_its_limit_and_waits_from_its_requeue(machine):
    dead = machine.send_id(limited(b"dead", expires_ms=10))
    machine.run(ending(machine.claim(), Ending.DEAD), limited(b"other"))
    machine.now_ms += DAY_MS
    machine.run(Requeue(QUEUE, dead))
    assert machine.properties(dead).due_ms == machine.now_ms
    assert sorted(machine.bodies()) == [b"dead", b"other"]


def test_a_load_in_the_order_of_the_keys_stores_a_message_before_its_index_key():
    assert max(PROPERTIES, BACKOFF, BYPASSED) < min(INDEX_KINDS)


# Expiry


@pytest.mark.parametrize("options", [{"delay_ms": 500}, {"at_ms": 1_000_500}])
@pytest.mark.parametrize(("after_ms", "expected"), [(599, [b"m"]), (600, [])])
def test_an_expiry_counts_from_the_end_of_the_delay(machine, options, after_ms, expected):
    machine.run(message(b"m", expires_ms=100, **options))
    machine.now_ms += after_ms
    assert machine.drain() == expected
    assert machine.keys() == []


def test_a_claim_deletes_expired_messages_on_its_way_and_counts_them(machine):
    machine.run(*[message(expires_ms=1)] * 3, add(b"live"))
    machine.now_ms += 1
    claimed = machine.claim()
    assert ([row[3] for row in claimed[4]], claimed[9]) == ([b"live"], 3)


def test_a_claim_also_deletes_the_expired_messages_behind_one_in_its_group(machine):
    machine.run(*[message(group=b"g", expires_ms=1)] * 3, grouped(b"live"))
    machine.now_ms += 1
    claimed = machine.claim()
    assert (claimed[3], claimed[9]) == (machine.now_ms, 3)
    assert machine.drain() == [b"live"]
    assert machine.keys() == []


@pytest.mark.parametrize(("note", "is_taken"), [(FAILED, True), (POSTPONED, False), (None, True)])
def test_an_expired_message_goes_to_a_worker_only_if_it_has_used_an_attempt(
    machine, note, is_taken
):
    machine.run(message(expires_ms=100))
    claimed = machine.claim()
    if note is None:
        machine.lose_claims()
    else:
        machine.run(ending(claimed, Ending.RETRY, 0, note))
    machine.now_ms += 100
    assert bool(machine.bodies()) == is_taken


def test_an_expired_retry_is_not_deleted_behind_another_expired_message(machine):
    machine.run(limited(b"retry", 1, expires_ms=100), limited(b"", 1, expires_ms=100))
    machine.run(ending(machine.claim(), Ending.RETRY, 1, FAILED))
    holder = machine.claim()
    machine.now_ms += 1
    machine.claim()  # the retry joins its group
    machine.run(ending(holder, Ending.RELEASE))
    machine.now_ms += 100
    assert machine.drain() == [b"retry"]


def test_no_retry_waits_beyond_the_expiry(machine):
    machine.run(message(expires_ms=100))
    machine.run(ending(machine.claim(), Ending.RETRY, DAY_MS, FAILED))
    assert machine.claim()[3] == machine.now_ms + 100


@pytest.mark.parametrize(("note", "effect"), [(FAILED, Ending.DEAD), (POSTPONED, Ending.DONE)])
def test_the_retry_of_an_expired_message_ends_it(machine, note, effect):
    machine.run(message(expires_ms=100))
    claimed = machine.claim()
    machine.now_ms += 100
    assert machine.one(ending(claimed, Ending.RETRY, 5, note))[2:] == (True, effect, True)
    assert len(machine.under(DEAD)) == len(machine.under(BODIES)) == (effect == Ending.DEAD)


@pytest.mark.parametrize("note", [FAILED, POSTPONED])
def test_a_cancelled_message_is_not_reported_as_expired(machine, note):
    message_id = machine.send_id(message(expires_ms=100))
    claimed = machine.claim()
    machine.run(stop(message_id))
    machine.now_ms += 100
    assert machine.one(ending(claimed, Ending.RETRY, 5, note))[3:] == (Ending.DONE, False)
    assert machine.keys() == []


@pytest.mark.parametrize(("window_ms", "is_duplicate"), [(0, False), (DAY_MS, True)])
def test_an_expired_message_causes_duplicates_only_in_its_window(machine, window_ms, is_duplicate):
    machine.run(message(b"old", name=b"n", window_ms=window_ms, expires_ms=100))
    machine.now_ms += 100
    assert machine.is_duplicate(named()) == is_duplicate
    assert b"old" not in machine.drain()


@pytest.mark.parametrize(
    ("own_ms", "duplicates_ms", "expected_ms"),
    [(100, [50], 100), (100, [300, 200], 300), (100, [0, 200], 0), (0, [200], 0)],
)
def test_a_duplicate_only_extends_an_expiry(machine, own_ms, duplicates_ms, expected_ms):
    first = machine.send_id(message(name=b"n", expires_ms=own_ms))
    machine.run(schema.txn([], [message(name=b"n", expires_ms=one) for one in duplicates_ms]))
    assert machine.properties(first).expires_ms == (expected_ms and machine.now_ms + expected_ms)


def test_a_duplicate_from_an_older_client_removes_the_expiry(machine):
    first = machine.send_id(message(name=b"n", expires_ms=100))
    machine.run(named())
    assert machine.properties(first).expires_ms == 0


# Groups


def test_messages_get_slots_in_order_each_below_its_own_limit(machine):
    machine.run(limited(b"1", 3), limited(b"2", 3), limited(b"3", 2), limited(b"4", 3))
    first, second = machine.claim(), machine.claim()
    machine.run(limited(b"5", 3))
    assert machine.bodies() == []
    machine.run(ending(second, Ending.DONE))
    assert machine.bodies() == [b"3", b"4"]
    machine.run(ending(first, Ending.DEAD))
    assert machine.bodies() == [b"5"]


def test_an_ordered_message_waits_until_all_slots_are_free(machine):
    machine.run(limited(), limited(), grouped(b"ordered"))
    first, second = settlements(machine.claim(9), Ending.DONE)
    machine.run(first)
    assert machine.bodies() == []
    machine.run(second)
    assert machine.bodies() == [b"ordered"]


def test_the_end_of_a_blocked_message_lets_one_with_a_higher_limit_pass(machine):
    machine.run(limited(b"1"))
    ordered = machine.send_id(grouped(b"ordered"))
    machine.run(limited(b"2"), Cancel(QUEUE, ordered))
    assert machine.bodies() == [b"1", b"2"]


def test_a_lost_lease_frees_no_slot(machine):
    machine.run(limited(b"1"), limited(b"2"), limited(b"3"))
    machine.claim(9)
    machine.lose_claims()
    assert machine.bodies() == [b"1", b"2"]


@pytest.mark.parametrize("is_first", [True, False])
def test_a_delayed_ordered_message_holds_back_its_group(machine, is_first):
    machine.run(*[grouped(b"0")] * (not is_first), message(b"1", group=b"g", delay_ms=100))
    machine.run(grouped(b"2"))
    machine.run(*settlements(machine.claim(9), Ending.DONE), add())
    assert machine.bodies() == [b""]
    machine.now_ms += 100
    assert machine.drain() == [b"1", b"2"]


def test_a_delayed_message_with_a_limit_joins_its_group_when_it_is_due(machine):
    machine.run(limited(b"late", 1, delay_ms=100), limited(b"1", 1), limited(b"2", 1))
    first = machine.claim(9)
    assert (first[4][0][3], len(machine.under(BACKOFF))) == (b"1", 1)
    machine.now_ms += 100
    assert (machine.bodies(), machine.under(BACKOFF)) == ([], [])
    machine.run(ending(first, Ending.DONE))
    assert machine.drain() == [b"2", b"late"]
    assert machine.keys() == []


def test_a_retry_gives_up_its_slot_and_keeps_its_attempts_while_it_is_blocked(machine):
    machine.run(limited(b"retry", 1), limited(b"next", 1))
    machine.run(ending(machine.claim(), Ending.RETRY, 100, FAILED))
    following = machine.claim()
    machine.now_ms += 100
    assert (following[4][0][3], machine.bodies()) == (b"next", [])
    machine.run(ending(following, Ending.DONE))
    assert machine.claim()[4][0][1:] == (1, FAILED, b"retry")


def test_a_cancelled_retry_leaves_no_key(machine):
    retry = machine.send_id(limited())
    machine.run(ending(machine.claim(), Ending.RETRY, 100, FAILED), Cancel(QUEUE, retry))
    assert machine.keys() == []


# Replacement


@pytest.mark.parametrize("options", [{}, {"group": b"g"}, {"group": b"g", "limit": 1}])
@pytest.mark.parametrize("ahead", [[], [b"ahead"]])
def test_a_replacement_inherits_the_place_of_a_due_message(machine, options, ahead):
    puts = [message(body, **options) for body in ahead]
    for put in (*puts, replacement(b"old", **options), message(b"behind", **options)):
        machine.run(put)
        machine.now_ms += 1
    machine.run(replacement(b"newer", **options), replacement(b"newest", **options))
    assert machine.drain() == [*ahead, b"newest", b"behind"]
    assert machine.keys() == []


@pytest.mark.parametrize("changed", [{"priority": 1}, {"limit": 1}, {"delay_ms": 1}])
def test_a_replacement_with_other_terms_joins_the_end(machine, changed):
    machine.run(grouped(b"ahead"), replacement(b"old", group=b"g"), grouped(b"behind"))
    machine.run(replacement(b"new", group=b"g", **changed))
    machine.now_ms += 1
    assert machine.drain() == [b"ahead", b"behind", b"new"]


def test_a_replacement_does_not_inherit_a_delay(machine):
    machine.run(replacement(b"old", group=b"g", delay_ms=DAY_MS), grouped(b"behind"))
    machine.run(replacement(b"new", group=b"g"))
    assert machine.drain() == [b"behind", b"new"]


def test_the_heir_of_a_place_has_fresh_attempts_and_can_be_cancelled(machine):
    machine.run(replacement())
    machine.run(ending(machine.claim(), Ending.RETRY, 0, FAILED))
    heir = machine.send_id(replacement())
    claimed = machine.claim()
    assert claimed[4][0][1:3] == (1, b"")
    machine.run(ending(claimed, Ending.RELEASE), Cancel(QUEUE, heir))
    assert machine.keys() == []


def test_the_last_replacement_of_a_transaction_wins(machine):
    puts = [named(), replacement(b"1"), replacement(b"2"), named()]
    results = machine.one(schema.txn([], puts))[3]
    assert [result[3] for result in results] == [False, False, False, True]
    assert results[3][2] == results[2][2]
    assert machine.drain() == [b"2"]


@pytest.mark.parametrize("kind", [Ending.RETRY, Ending.RELEASE, Ending.DEAD])
def test_a_replaced_run_is_not_stopped_holds_its_group_and_never_returns(machine, kind):
    machine.run(replacement(b"old", group=b"g"))
    running = machine.claim()
    machine.run(replacement(b"new", group=b"g"))
    assert (machine.bodies(), machine.under(CANCELLED)) == ([], [])
    assert machine.one(ending(running, kind, 0, FAILED))[2:] == (True, Ending.DONE, False)
    assert machine.drain() == [b"new"]
    assert machine.keys() == []


def test_a_replacement_also_ends_the_earlier_retries_with_its_name(machine):
    for _ in range(2):
        machine.run(message(name=b"n"))
        machine.claim()
    machine.lose_claims()
    machine.run(*settlements(machine.claim(2), Ending.RETRY, 100, FAILED), replacement(b"new"))
    machine.now_ms += 100
    assert machine.drain() == [b"new"]
    assert machine.keys() == []


def test_a_message_whose_claim_was_lost_keeps_its_name_but_causes_no_duplicate(machine):
    machine.run(message(name=b"n"))
    machine.claim()
    machine.lose_claims()
    machine.run(ending(machine.claim(), Ending.RETRY))
    assert not machine.is_duplicate(named())
    assert machine.one(ExtendedCancel(QUEUE, b"", b"n", 0))[2:] == (True, False)
    assert machine.keys() == []


# Cancellation


@pytest.mark.parametrize("put", [add(), grouped(b""), limited(limit=1)])
@pytest.mark.parametrize("kind", [*Ending, None])
def test_the_mark_of_a_cancelled_run_ends_with_its_claim_and_the_message_too(machine, put, kind):
    message_id = machine.put(put).message_id if put == add() else machine.send_id(put)
    running = machine.claim()
    assert not machine.one(ExtendedCancel(QUEUE, message_id, b"", 0))[2]
    assert [machine.one(stop(message_id))[2] for _ in range(2)] == [True, False]
    assert [record[5] for record in machine.under(CANCELLED + message_id)] == [LEASE]
    if kind is None:
        machine.lose_claims()
    else:
        machine.run(ending(running, kind, 100, FAILED))
    assert machine.under(CANCELLED) == []
    assert machine.drain() == machine.keys() == []


def test_a_group_continues_only_when_its_cancelled_run_has_ended(machine):
    first = machine.send_id(grouped(b"1"))
    running = machine.claim()
    machine.run(grouped(b"2"), stop(first))
    assert machine.bodies() == []
    machine.run(ending(running, Ending.RELEASE))
    assert machine.bodies() == [b"2"]


def test_a_cancellation_by_name_reaches_every_run_and_the_waiting_message(machine):
    for _ in range(2):
        machine.run(replacement())
        machine.claim()
    machine.run(replacement(), named(b"other"))
    assert machine.one(stop(name=b"n"))[2:] == (True, False)
    assert (len(machine.under(CANCELLED)), machine.bodies()) == (2, [b"other"])


def test_a_name_does_not_reach_another_message_through_a_stale_mark(machine):
    """After `metastore load`, a new message can have the ID of an old one."""
    other = machine.send_id(named(b"other"))
    machine.run(schema.put(QUEUE + bypassed_key(digest(b"n"), other), b""))
    assert not machine.one(stop(name=b"n"))[2]
    assert (machine.under(BYPASSED), machine.bodies()) == ([], [b"other"])


def test_a_full_store_refuses_a_replacement_but_cancels_and_drops(machine):
    machine.run(replacement(b"old"), message(expires_ms=1))
    running = machine.claim()
    machine.lead(LeaderAlarm(Alarm.NOSPACE, True))
    assert machine.one(replacement())[1] == Reason.NO_SPACE.name
    assert machine.one(stop(name=b"n"))[2]
    machine.now_ms += 1
    machine.run(ending(running, Ending.RELEASE))
    assert machine.drain() == machine.keys() == []


def test_a_put_with_properties_that_a_full_store_refuses_deletes_expired_names(machine):
    machine.run(Cancel(QUEUE, machine.send_id(named(window_ms=1))))
    machine.lead(LeaderAlarm(Alarm.NOSPACE, True))
    machine.now_ms += 1
    machine.run(message(name=b"other"))
    assert machine.keys() == []


# The meta row


@pytest.mark.parametrize("first", [message(), schema.txn([], [message()]), ONLY_THE_ROW])
def test_the_first_new_operation_writes_the_meta_rows(machine, first):
    machine.run(first)
    assert {PROPERTIES_ROW, TAGS_ROW} <= dict(machine.state.meta_rows()).keys()


def test_neither_older_nor_skipped_operations_write_the_meta_row(machine):
    machine.run(add(), named(), grouped(b""), schema.txn([], [], [message()]))
    machine.drain()
    assert PROPERTIES_ROW not in dict(machine.state.meta_rows())


def test_the_meta_row_survives_a_restart_and_a_snapshot(open_store, tmp_path):
    run(open_store(), schema.put(b"a", b""))
    store = open_store()
    run(store, ONLY_THE_ROW)
    save(store)  # the memory engine has no log to replay
    store, copy = open_store(), open_store("copy")
    install(store, copy, tmp_path / "received")
    assert (store.has_properties, copy.has_properties) == (True, True)


def test_a_release_that_does_not_know_the_meta_row_refuses_the_state(machine, monkeypatch):
    machine.run(ONLY_THE_ROW)
    rows = list(machine.state.meta_rows())
    monkeypatch.setattr(state, "PROPERTIES_ROW", TAGS_ROW)
    with pytest.raises(FromLaterRelease, match="unknown meta row b'properties'"):
        state.load_tables(rows)


def test_forged_properties_count_only_once_the_meta_row_exists(machine):
    message_id = machine.send_id(named())
    machine.run(schema.put(QUEUE + PROPERTIES + message_id, Properties(1, 1, 0, b"").encode()))
    claimed = machine.claim()
    assert (len(claimed), len(claimed[4])) == (7, 1)
    machine.run(ending(claimed, Ending.RELEASE), ONLY_THE_ROW)
    assert machine.bodies() == []


def test_other_keys_of_version_3_are_left_alone_without_the_meta_row(machine):
    message_id = machine.send_id(named())
    forged = [PROPERTIES + message_id, bypassed_key(digest(b"n"), message_id)]
    forged.append(CANCELLED + message_id)
    machine.run(*(schema.put(QUEUE + key, b"") for key in forged))
    assert machine.is_duplicate(named())
    running = machine.claim()
    machine.run(named(), schema.delete_range(QUEUE + BODIES + message_id))
    assert len(machine.under(BYPASSED)) == 1
    assert len(machine.one(ending(running, Ending.DEAD))) == 3, "the reply is that of release 0.3"
    machine.drain()
    assert machine.keys() == [QUEUE + key for key in forged]


def test_a_name_gets_no_mark_before_the_meta_row_exists(machine):
    machine.run(named())
    machine.claim()
    machine.run(named())
    machine.lose_claims()
    assert (len(machine.bodies()), machine.under(BYPASSED)) == (2, [])


def test_a_group_with_several_slots_is_malformed_without_the_meta_row(machine):
    machine.run(grouped(b"1"))
    ((key, value, *_),) = machine.under(GROUPS)
    machine.run(schema.put(key, value + b" " + ready_key(b"0" * 20, 0)), grouped(b"2"))
    assert machine.bodies() == [b"2"]


@pytest.mark.parametrize(("suffix", "expected"), [(b" 0 note", []), (b"", [b"2"])])
def test_a_blocked_retry_or_delay_means_what_it_did_without_the_meta_row(machine, suffix, expected):
    machine.run(grouped(b"1"))
    delayed = timed_key(machine.send_id(grouped(b"2")), machine.now_ms + DAY_MS)
    machine.run(schema.put(machine.under(BLOCKED)[0][0], delayed + suffix))
    machine.run(ending(machine.claim(), Ending.DONE))
    assert machine.bodies() == expected
