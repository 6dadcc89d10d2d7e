"""Hit: the windows, the time of the leader, and the deletion of expired counters."""

import random
from typing import Any

import pytest

from metastore.base.decoding import unpack
from metastore.engines.rate_limits import most_crowded
from metastore.engines.records import KEY
from metastore.engines.tests.state_machine import Machine
from metastore.transport.protocol import schema
from metastore.transport.protocol.operations import Hit, Operation
from metastore.transport.protocol.results import Code
from metastore.transport.protocol.rules import VISITS_MAX


class Limited(Machine):
    """A state whose leader has the time `now_ms`."""

    now_ms = 10_000_000

    def run(self, *operations: Operation) -> Any:
        (reply,) = self.apply(schema.encode_batch([schema.encode_request(operations)], self.now_ms))
        return unpack(reply)

    def hit(
        self, name: bytes = b"n", amount: int = 1, limit: int | None = None, most: int = 1000
    ) -> Any:
        """Returns (is_allowed, count, previous_count, left_ms), or the code of an error."""
        result = self.one(Hit(b"l/", name, amount, 1000, limit, most, 0))
        return result[0] or tuple(result[2:])


def test_a_fixed_window_begins_with_its_first_hit() -> None:
    machine = Limited()
    machine.now_ms += 300
    assert machine.hit(amount=0) == (True, 0, 0, 0)
    assert machine.keys() == []
    assert machine.hit() == (True, 1, 0, 1000)
    machine.now_ms += 999
    assert machine.hit(amount=5) == (True, 6, 0, 1)
    machine.now_ms += 1
    assert machine.hit() == (True, 1, 0, 1000)


def test_counters_near_their_maximum_are_reported_until_they_expire_or_are_deleted() -> None:
    machine = Limited()

    def crowded_after(*names: bytes) -> tuple[int, ...]:
        for name in names:
            machine.hit(name, most=5)
        return most_crowded(machine.state.keys)

    assert crowded_after(b"a", b"b", b"c") == ()
    assert crowded_after(b"d") == (4, 5)
    machine.now_ms += 1000
    assert crowded_after(b"e") == ()
    assert crowded_after(b"a", b"b", b"c", b"d", b"f") == (5, 5)
    machine.run(schema.delete_range(b"l/", b"l0"))
    assert crowded_after() == ()


def test_a_sliding_window_counts_a_part_of_the_previous_one_and_no_refused_hit() -> None:
    machine = Limited()
    assert machine.hit(amount=11, limit=10) == (False, 0, 0, 0)
    assert machine.hit(amount=10, limit=10) == (True, 10, 0, 1000)
    revision = machine.state.keys.revision
    assert machine.hit(limit=10) == (False, 10, 0, 1000)
    assert machine.state.keys.revision == revision
    machine.now_ms += 1300
    assert machine.hit(amount=4, limit=10) == (False, 0, 10, 700)
    assert machine.hit(amount=3, limit=10) == (True, 3, 10, 700)
    machine.now_ms += 700
    assert machine.hit(amount=0) == (True, 0, 3, 1000)
    machine.now_ms += 1000
    assert machine.hit(amount=0) == (True, 0, 0, 0)


def test_a_clock_that_goes_back_blocks_for_at_most_a_window() -> None:
    machine = Limited()
    machine.hit(limit=1)
    machine.now_ms -= 3_600_000
    assert machine.hit(limit=1) == (False, 1, 0, 1000)
    machine.now_ms += 1001
    assert machine.hit(limit=1) == (True, 1, 1, 999)


def test_each_hit_deletes_a_few_expired_counters_and_none_that_is_in_use() -> None:
    machine = Limited()
    for number in range(5 * VISITS_MAX):
        machine.hit(b"%02d" % number)
    machine.now_ms += 1000
    before = len(machine.keys())
    machine.hit(b"39")  # begins a new window before its entry is visited
    assert len(machine.keys()) == before - 2 * VISITS_MAX
    assert [machine.hit(b"39")[1] for _ in range(5)] == [2, 3, 4, 5, 6]
    assert len(machine.keys()) == 3
    machine.now_ms += 1000
    machine.hit(amount=0)
    assert machine.keys() == [b"l/~"]
    assert len(machine.state.leases) == 0


def test_a_flood_of_names_gets_a_limited_number_of_counters() -> None:
    machine = Limited()
    results = [machine.hit(b"%d" % number, most=3) for number in range(5)]
    assert results[2:] == [(True, 1, 0, 1000), Code.RESOURCE_EXHAUSTED, Code.RESOURCE_EXHAUSTED]
    assert machine.hit(b"0", most=3) == (True, 2, 0, 1000)
    machine.now_ms += 1000
    assert machine.hit(b"new", most=3) == (True, 1, 0, 1000)


def test_a_counter_in_use_makes_no_room_for_a_flood() -> None:
    machine = Limited()
    machine.hit(limit=9, most=1)
    machine.now_ms += 1500
    machine.hit(limit=9, most=1)
    machine.now_ms += 500  # its entry is due
    assert machine.hit(b"new", most=1) == Code.RESOURCE_EXHAUSTED


def test_foreign_values_and_jumping_clocks_never_stop_a_replica() -> None:
    rng, machine = random.Random(1), Limited()
    numbers = [0, 1, 1000, machine.now_ms, machine.now_ms + 900, 10**16 - 1, 10**19 - 1]
    keys = [b"l/a", b"l/b", b"l/~", b"l/~x", b"l/~%016da" % machine.now_ms, b"l/~%016d~" % 0]
    assert machine.hit(b"~") == Code.INVALID_ARGUMENT
    for _ in range(5000):
        machine.now_ms = Limited.now_ms + rng.randrange(-3000, 3000)
        if rng.random() < 0.3:
            value = b" ".join(b"%d" % n for n in rng.choices(numbers, k=rng.choice((1, 2, 5))))
            key = rng.choice(keys)
            machine.run(schema.put(key, value) if rng.random() < 0.8 else schema.delete_range(key))
        revision = machine.state.keys.revision + 1
        machine.hit(rng.choice((b"a", b"b")), rng.choice((0, 1, 2**63 - 1)), rng.choice((None, 3)))
        written = [one[KEY] for one in machine.state.keys.records.changes(revision, revision)]
        assert len(written) == len(set(written))


def test_a_forged_counter_is_not_written_and_deleted_in_one_revision() -> None:
    machine = Limited()
    machine.run(Hit(b"l/", b"a", 1, 1_000, None, 10, 0))
    machine.run(schema.put(b"l/a", b"0 9999999999999999 9999999999999999 0 0"))
    machine.now_ms += 1_200
    machine.run(Hit(b"l/", b"a", 1, 1_000, 5, 10, 0))
    assert machine.state.keys.repeated_changes == 0
    assert b"l/a" in set(machine.keys())


@pytest.mark.parametrize("is_hit_again", [True, False])
def test_counters_expire_after_a_clock_that_was_ahead_is_corrected(is_hit_again: bool) -> None:
    machine = Limited()
    old = [Hit(b"l/", b"old%d" % number, 1, 1_000, None, 5, 0) for number in range(5)]
    new = Hit(b"l/", b"new", 1, 1_000, None, 5, 0)
    machine.now_ms += 86_400_000
    machine.run(*old)
    machine.now_ms -= 86_400_000
    machine.run(*old if is_hit_again else [new])
    codes = []
    for _ in range(2):
        machine.now_ms += 1_001
        codes.append(machine.run(new)[0][0])
    assert codes == [Code.OK if is_hit_again else Code.RESOURCE_EXHAUSTED, Code.OK]
    assert machine.state.keys.repeated_changes == 0


def test_a_new_length_applies_from_the_next_window_and_allows_no_burst() -> None:
    machine = Limited()
    machine.one(Hit(b"l/", b"n", 10, 500, 10, 9, 0))
    assert machine.hit(b"n", limit=10) == (False, 10, 0, 500)
    machine.now_ms += 600
    assert machine.hit(b"n", amount=3, limit=10) == (False, 0, 10, 900)
    assert machine.hit(b"n", limit=10) == (True, 1, 10, 900)


def test_a_shorter_window_also_applies_to_a_counter_that_is_above_the_new_limit() -> None:
    machine = Limited()
    machine.one(Hit(b"l/", b"n", 900, 100_000, 1000, 9, 0))
    machine.now_ms += 101_000
    assert machine.hit(b"n", limit=10) == (True, 1, 0, 1000)
