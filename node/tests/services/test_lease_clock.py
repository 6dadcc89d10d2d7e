"""The lease clock never ends a lease too early, and checkpoints do not extend a lease."""

from collections.abc import Sequence

import pytest

from metastore.engines.contract import LeaseChange
from metastore.node.services import lease_clock
from metastore.node.services.lease_clock import LeaseClock


class Store:
    """A store with only the methods that the clock calls."""

    def __init__(self) -> None:
        self.changes: list[LeaseChange] = []
        self.renewed_at = 1
        self.of_keys: Sequence[int] = ()  # the leases of keys with a TTL

    def granted_ttl_s(self, lease: int) -> int:
        return 0 if lease in self.of_keys else 1

    def lease_renewed_at(self, _lease: int) -> int:
        return self.renewed_at

    def take_lease_changes(self) -> Sequence[LeaseChange]:
        changes, self.changes = self.changes, []
        return changes


class Bench:
    """A lease clock with a stub store. The test sets the time in `now_s`."""

    def __init__(self) -> None:
        self.now_s = 1000.0
        self.store = Store()
        self.clock = LeaseClock(self.store, lambda: self.now_s)  # type: ignore[arg-type]

    def apply(self, *changes: tuple[int, int]) -> None:
        self.store.changes += [LeaseChange(lease, ttl_s) for lease, ttl_s in changes]
        self.clock.take_changes()

    def expired(self, count_max: int = 100) -> list[int]:
        return list(self.clock.expired(count_max))

    def checkpoints(self) -> list[tuple[int, int]]:
        return sorted(self.clock.checkpoints(100))


@pytest.fixture
def bench() -> Bench:
    return Bench()


# --- expiry


def test_a_lease_expires_when_its_time_is_over_and_not_before(bench: Bench) -> None:
    bench.apply((7, 5))
    bench.now_s += 4.9
    assert bench.expired() == []
    bench.now_s += 0.2
    assert bench.expired() == [7]


def test_a_revoked_lease_does_not_keep_an_idle_node_awake(bench: Bench) -> None:
    bench.apply((7, 5))
    assert bench.clock.next_expiry_s() == 5
    bench.apply((7, 0))
    bench.now_s += 6
    assert bench.clock.next_expiry_s() == float("inf")


def test_only_the_requested_number_of_expired_leases_is_examined(bench: Bench) -> None:
    bench.apply(*((lease, 5) for lease in range(1, 11)))
    bench.now_s += 6
    assert bench.expired(3) == [1, 2, 3]
    assert len(bench.clock._queues[0]) == 7
    bench.apply((1, 0), (2, 0))
    assert bench.expired(3) == [3, 4, 5]


def test_an_expired_lease_is_returned_again_until_the_store_has_removed_it(bench: Bench) -> None:
    bench.apply((7, 5))
    bench.now_s += 6
    assert bench.expired() == [7]
    assert bench.expired() == [7]
    bench.apply((7, 0))
    assert (bench.expired(), len(bench.clock)) == ([], 0)


def test_expired_leases_are_returned_in_the_order_of_their_expiry_up_to_a_limit(
    bench: Bench,
) -> None:
    bench.apply((3, 30), (1, 10), (2, 20))
    bench.now_s += 40
    assert bench.expired(2) == [1, 2]
    bench.apply((1, 0))
    assert bench.expired(2) == [2, 3]


def test_the_lease_of_a_lock_expires_before_a_backlog_of_keys_with_a_ttl(bench: Bench) -> None:
    bench.store.of_keys = (1, 2, 3)
    bench.apply((1, 5), (2, 5), (3, 5), (7, 10))
    assert bench.clock.next_expiry_s() == 5
    bench.now_s += 11
    assert bench.expired(2) == [7, 1]


def test_a_renewed_lease_has_its_full_time_to_live_again(bench: Bench) -> None:
    bench.apply((7, 5))
    bench.now_s += 4
    bench.apply((7, 5))
    bench.now_s += 4
    assert bench.expired() == []
    bench.now_s += 2
    assert bench.expired() == [7]


def test_a_renewal_that_is_applied_after_the_expiry_still_extends_the_lease(bench: Bench) -> None:
    bench.apply((7, 5))
    bench.now_s += 6
    assert bench.expired() == [7]
    bench.apply((7, 5))
    assert bench.expired() == []
    bench.now_s += 6
    assert bench.expired() == [7], "the lease must expire once the renewals stop"


def test_after_a_snapshot_was_installed_only_its_leases_exist(bench: Bench) -> None:
    bench.apply((1, 5), (2, 5))
    bench.store.changes = [LeaseChange(2, 5)]
    bench.now_s += 3
    bench.clock.restart()
    bench.now_s += 3
    assert (bench.expired(), len(bench.clock)) == ([], 1)
    bench.now_s += 3
    assert bench.expired() == [2]


def test_the_remaining_time_is_in_whole_seconds_and_never_negative(bench: Bench) -> None:
    bench.apply((7, 5))
    bench.now_s += 1.5
    assert bench.clock.remaining_s(7) == 3
    bench.now_s += 100
    assert bench.clock.remaining_s(7) == 0
    assert bench.clock.remaining_s(8) == 0


def test_revoked_leases_do_not_accumulate_in_the_queue(bench: Bench) -> None:
    for lease in range(1, 5000):
        bench.apply((lease, 1 << 30), (lease, 0))
    assert len(bench.clock._queues[0]) < 2000


def test_repeated_renewals_do_not_accumulate_in_the_queue(bench: Bench) -> None:
    for _ in range(5000):
        bench.apply((7, 1 << 30))
    assert len(bench.clock._queues[0]) == 1


# --- checkpoints


def test_a_checkpoint_contains_the_remaining_time_of_a_long_lease(bench: Bench) -> None:  # F4
    """Otherwise, the lease would have its full time again after every restart of a node."""
    bench.apply((7, 100))
    bench.now_s += 9
    assert bench.checkpoints() == []
    bench.now_s += 11.5
    assert bench.checkpoints() == [(7, 80)]


def test_a_lease_with_a_short_time_to_live_gets_no_checkpoint(bench: Bench) -> None:
    bench.now_s += 5
    bench.apply((7, 10), (8, 11))
    bench.now_s += 6
    assert bench.checkpoints() == [(8, 5)]


def test_a_lease_gets_no_checkpoint_while_most_of_its_time_remains(bench: Bench) -> None:
    bench.apply((7, 1000))
    bench.now_s += 20
    assert bench.checkpoints() == []


def test_the_checkpoints_of_one_round_are_split_into_groups_of_limited_size(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lease_clock, "LEASES_EXAMINED_MAX", 4)
    bench.apply(*((lease, 100) for lease in range(1, 8)))
    bench.now_s += 20
    groups = [bench.clock.checkpoints(3) for _ in range(4)]
    assert [len(group) for group in groups] == [3, 3, 1, 0]
    assert sorted(lease for group in groups for lease, _ in group) == list(range(1, 8))


def test_the_checkpoints_of_the_node_itself_do_not_extend_a_lease(bench: Bench) -> None:  # F4
    """The time in a checkpoint is rounded up and applied late. A long lease has many checkpoints,
    and each one would extend the lease a little."""
    bench.apply((7, 100))
    for _ in range(8):
        bench.now_s += 10.01
        found = bench.checkpoints()
        bench.now_s += 0.5  # until the checkpoint is applied
        bench.apply(*found)
    bench.now_s = 1000 + 99.9
    assert bench.expired() == []
    bench.now_s += 0.2
    assert bench.expired() == [7]


def test_a_renewal_counts_if_it_is_applied_together_with_a_later_checkpoint(bench: Bench) -> None:
    """The checkpoint of this node was lost. The next leader records the same number of seconds."""
    bench.apply((7, 100))
    bench.now_s += 20
    assert bench.checkpoints() == [(7, 80)]
    bench.now_s += 70
    bench.store.renewed_at += 1
    bench.apply((7, 80))
    bench.now_s += 79
    assert bench.expired() == []


def test_another_nodes_checkpoint_shortens_a_lease(bench: Bench) -> None:
    """After a restart, a node starts with the full time of the lease, until it applies the
    checkpoint."""
    bench.apply((7, 100))
    bench.apply((7, 20))
    bench.now_s += 21
    assert bench.expired() == [7]


def test_a_lease_renewed_after_a_checkpoint_has_its_full_time_to_live(bench: Bench) -> None:
    bench.apply((7, 100))
    bench.now_s += 50
    bench.apply(*bench.checkpoints())
    bench.apply((7, 100))
    bench.now_s += 99
    assert bench.expired() == []
