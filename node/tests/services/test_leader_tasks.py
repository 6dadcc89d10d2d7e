"""Entries that a leader proposes without a request. Each is proposed once, only in the leader's own
term, and only for a reason.
"""

from collections.abc import Callable

import pytest

from metastore.engines.contract import SnapshotMeta
from metastore.engines.timeline import Timeline
from metastore.node.raft.model import ProposalDropped, RaftRole
from metastore.node.services.capacity import Capacity
from metastore.node.services.leader_tasks import (
    COMPACT_SLICE_CHANGES,
    EXPIRATIONS_MAX,
    IDLE_SLICES_MAX,
    LeaderTasks,
)
from metastore.node.services.protected_leases import ProtectedLeases
from metastore.node.services.quota import Quota
from metastore.node.services.retention import (
    AGE_MIN_S,
    LIMIT_AGE_MIN_CLUSTER_S,
    LIMIT_AGE_MIN_S,
    Retention,
)
from metastore.transport.protocol import schema
from metastore.transport.protocol.operations import (
    Alarm,
    Compact,
    LeaderAlarm,
    LeaseCheckpoint,
    LeaseExpire,
    Stamp,
)

TERM = 4


class Core:
    """A leader of TERM that records all proposals."""

    def __init__(self) -> None:
        self.role, self.term, self.last_index = RaftRole.LEADER, TERM, 10
        self.proposed: list[tuple[int, list[object]]] = []
        self.takes_proposals = True

    def propose(self, data: bytes) -> None:
        if not self.takes_proposals:
            raise ProposalDropped
        found = schema.decode_internal_or_none(schema.decode_batch(data))
        assert found is not None
        self.proposed.append((found[0], list(found[1])))
        self.last_index += 1


class Store:
    def __init__(self) -> None:
        self.applied = SnapshotMeta(10, TERM)
        self.revision, self.compacted_revision = 1, -1
        self.size_bytes = self.live_bytes = 0
        self.timeline = Timeline()
        self.alarms: list[int] = []
        self.slices: list[int] = []
        self.has_more = False
        self.is_applying = False

    def largest_sessions_beyond(self, bytes_max: int) -> list[int]:
        return []

    def lease_renewed_at(self, lease: int) -> int:
        return lease * 10

    def compact_step(self, changes_max: int) -> bool:
        self.slices.append(changes_max)
        return self.has_more


class Leases:
    def __init__(self) -> None:
        self.due: list[int] = []
        self.to_report: list[tuple[int, int]] = []

    def expired(self, count_max: int) -> list[int]:
        return self.due[:count_max]

    def checkpoints(self, count_max: int) -> list[tuple[int, int]]:
        return self.to_report[:count_max]


class Bench:
    def __init__(
        self,
        quota_bytes: int = 1000,
        kept_revisions: int | None = 100,
        age_ms: int = 0,
        interval_ms: int = 0,
        has_peers: bool = False,
    ) -> None:
        self.core, self.store, self.leases = Core(), Store(), Leases()
        self.is_stopping = False
        self.propose_waiting: Callable[[], object] = bool
        quota = Quota(self.store, Capacity(quota_bytes), counts_history=kept_revisions == 0)  # type: ignore[arg-type]
        self.keeping = LeaderTasks(
            self.core,  # type: ignore[arg-type]
            self.store,  # type: ignore[arg-type]
            self.leases,  # type: ignore[arg-type]
            quota,
            Retention(
                self.store,  # type: ignore[arg-type]
                quota,
                auto_compact_revisions=kept_revisions,
                tick_ms=1000,
                auto_compact_ms=age_ms,
                auto_compact_interval_ms=interval_ms,
                has_peers=lambda: has_peers,
            ),
            protected=ProtectedLeases(self.core, self.store, None, float),  # type: ignore[arg-type]
            stamp=lambda: Stamp(1, 0, 0),
            propose_waiting=lambda: self.propose_waiting(),
        )

    def tick(self) -> list[object]:
        """Runs one tick and returns the proposed operations."""
        self.core.proposed.clear()
        self.keeping.on_tick(is_stopping=self.is_stopping)
        return [operation for _, group in self.core.proposed for operation in group]

    def apply_all(self) -> None:
        self.store.applied = SnapshotMeta(self.core.last_index, self.core.term)


@pytest.fixture
def bench() -> Bench:
    return Bench()


# --- leases


def test_no_lease_expires_in_the_middle_of_a_delete(bench: Bench) -> None:
    bench.leases.due = [7]
    bench.store.is_applying = True
    assert bench.tick() == []


def test_waiting_requests_are_proposed_before_the_expiry_of_a_lease(bench: Bench) -> None:
    """Such entries wait while the disk is slow, and can contain the keep-alive of the lease."""
    bench.leases.due = [7]
    waiting = schema.encode_internal(TERM, [Compact(1, False)])  # any operation will do
    bench.propose_waiting = lambda: bench.core.propose(waiting)
    assert bench.tick() == [Compact(1, False), LeaseExpire(7, 70)]


def test_an_expiry_is_not_proposed_again_before_its_entry_is_applied(bench: Bench) -> None:
    bench.leases.due = [7]
    assert bench.tick()
    assert bench.tick() == []
    bench.apply_all()
    assert bench.tick() == [LeaseExpire(7, 70)], "a lease that survived must be expired again"


def test_an_expiry_that_was_pending_in_an_earlier_term_is_proposed_again(
    bench: Bench,
) -> None:
    bench.leases.due = [7]
    assert bench.tick()
    bench.core.term = TERM + 2
    bench.store.applied = SnapshotMeta(10, TERM + 2)
    assert bench.tick() == [LeaseExpire(7, 70)]
    assert bench.core.proposed[0][0] == TERM + 2


def test_a_new_leader_waits_until_an_entry_of_its_term_is_applied(bench: Bench) -> None:
    """Before that, the new leader may lack a renewal that its predecessor confirmed."""
    bench.leases.due = [7]
    bench.store.applied = SnapshotMeta(10, TERM - 1)
    assert bench.tick() == []
    bench.store.applied = SnapshotMeta(11, TERM)
    assert bench.tick() == [LeaseExpire(7, 70)]


@pytest.mark.parametrize("role", [RaftRole.FOLLOWER, RaftRole.CANDIDATE, RaftRole.PRE_CANDIDATE])
def test_only_a_leader_proposes(bench: Bench, role: RaftRole) -> None:
    bench.leases.due = [7]
    bench.core.role = role
    assert bench.tick() == []


def test_a_stopping_node_proposes_nothing(bench: Bench) -> None:
    bench.leases.due = [7]
    bench.is_stopping = True
    assert bench.tick() == []


def test_a_dropped_proposal_is_made_again_at_the_next_tick(bench: Bench) -> None:
    bench.leases.due = [7]
    bench.core.takes_proposals = False
    assert bench.tick() == []
    bench.core.takes_proposals = True
    assert bench.tick() == [LeaseExpire(7, 70)]


def test_one_entry_expires_a_limited_number_of_leases(bench: Bench) -> None:
    bench.leases.due = list(range(1, 2 * EXPIRATIONS_MAX))
    assert len(bench.tick()) == EXPIRATIONS_MAX


def test_all_proposals_of_one_tick_share_one_entry(bench: Bench) -> None:
    bench.leases.due, bench.leases.to_report = [7], [(8, 50)]
    bench.store.live_bytes, bench.store.revision = 1001, 500
    assert bench.tick() == [
        LeaseExpire(7, 70),
        LeaseCheckpoint(8, 80, 50),
        LeaderAlarm(int(Alarm.NOSPACE), True),
        Compact(400, False),
    ]
    assert len(bench.core.proposed) == 1


def test_during_the_corrupt_alarm_the_leader_proposes_only_quota_alarms(bench: Bench) -> None:
    """An operation that would be refused must not be proposed. Otherwise the leader would repeat it
    at every tick.
    """
    bench.leases.due, bench.leases.to_report = [7], [(8, 50)]
    bench.store.revision, bench.store.live_bytes = 500, 1001
    bench.store.alarms = [int(Alarm.CORRUPT)]
    assert bench.tick() == [LeaderAlarm(int(Alarm.NOSPACE), True)]


# --- quota


def test_the_quota_alarm_is_raised_above_the_quota_and_cleared_well_below_it(bench: Bench) -> None:
    bench.store.live_bytes = 1000
    assert bench.tick() == []
    bench.store.live_bytes = 1001
    assert bench.tick() == [LeaderAlarm(1, True)]
    bench.apply_all()
    bench.store.alarms = [1]
    assert bench.tick() == []
    bench.store.live_bytes = 900
    assert bench.tick() == []
    bench.store.live_bytes = 899
    assert bench.tick() == [LeaderAlarm(1, False)]


def test_without_a_quota_the_quota_alarm_is_cleared_and_never_raised() -> None:
    bench = Bench(quota_bytes=0)
    bench.store.live_bytes = bench.store.size_bytes = 1 << 60
    assert bench.tick() == []
    bench.store.alarms = [1]
    assert bench.tick() == [LeaderAlarm(1, False)]


# --- compaction


def test_old_revisions_are_compacted_when_twice_the_configured_number_exists(bench: Bench) -> None:
    bench.store.revision = 200
    assert bench.tick() == []
    bench.store.revision = 201
    assert bench.tick() == [Compact(101, False)]
    bench.apply_all()
    bench.store.compacted_revision = 101
    assert bench.tick() == []


def test_with_an_interval_a_burst_of_writes_is_compacted_only_at_its_end() -> None:
    bench = Bench(interval_ms=300_000)
    for revision in (5000, 5150):
        bench.store.revision = revision
        assert not any(bench.tick() for _ in range(299))
        assert bench.tick() == [Compact(revision - 100, False)]
        bench.apply_all()
        bench.store.compacted_revision = revision - 100


@pytest.mark.parametrize("age_s", [1, 7, 59, 3600])
def test_compaction_by_age_keeps_every_younger_revision_and_few_older_ones(age_s: int) -> None:
    bench = Bench(kept_revisions=0, age_ms=age_s * 1000)
    for second in range(1, 3 * age_s + 5):
        bench.store.revision = second
        for operation in bench.tick():
            assert type(operation) is Compact
            assert operation.revision <= second - age_s
            bench.store.compacted_revision = operation.revision
        bench.apply_all()
        assert second - max(0, bench.store.compacted_revision) <= age_s * 1.15 + 2


def test_without_automatic_compaction_the_history_stays_and_fills_the_store() -> None:
    bench = Bench(kept_revisions=0)
    bench.store.revision, bench.store.size_bytes = 1 << 40, 1001
    assert bench.tick() == [LeaderAlarm(1, True)]
    assert not bench.keeping.is_overflowing()


@pytest.mark.parametrize(
    ("live_bytes", "history_bytes", "revision"),
    [(0, 500, 0), (0, 501, 40), (0, 1001, 80), (600, 200, 0), (600, 201, 40), (1000, 50, 0)],
)
def test_a_new_history_is_compacted_only_if_it_needs_half_of_what_the_live_data_leave(
    bench: Bench, live_bytes: int, history_bytes: int, revision: int
) -> None:
    store = bench.store
    store.revision, store.live_bytes, store.size_bytes = 80, live_bytes, live_bytes + history_bytes
    assert bench.tick() == ([Compact(revision, False)] if revision else [])


def test_a_smaller_history_loses_only_the_revisions_above_the_minimum_age(bench: Bench) -> None:
    bench.store.revision, bench.store.size_bytes = 30, 126
    assert bench.tick() == []
    bench.store.revision = 80
    assert not any(bench.tick() for _ in range(AGE_MIN_S))
    assert any(bench.tick() == [Compact(30, False)] for _ in range(AGE_MIN_S // 5))


@pytest.mark.parametrize(
    ("live_mib", "history_mib", "revision"),
    [(0, 16, 0), (0, 24, 401), (400, 100, 0), (400, 150, 401), (0, 16_000, 800)],
)
@pytest.mark.parametrize(
    ("has_peers", "age_s"), [(False, LIMIT_AGE_MIN_S), (True, LIMIT_AGE_MIN_CLUSTER_S)]
)
def test_the_default_history_is_limited_by_the_live_data_except_for_its_last_seconds(
    live_mib: int, history_mib: int, revision: int, has_peers: bool, age_s: int
) -> None:
    bench = Bench(quota_bytes=0, kept_revisions=None, has_peers=has_peers)
    store = bench.store
    store.revision, store.compacted_revision = 800, 1
    bench.keeping.on_tick()
    bench.keeping.compact_a_little(is_idle=True)
    store.live_bytes, store.size_bytes = live_mib << 20, live_mib + history_mib << 20
    assert not any(bench.tick() for _ in range(age_s - 1))
    proposed = [one for _ in range(2) for one in bench.tick()]
    assert proposed == ([Compact(revision, False)] if revision else [])


def test_a_restarted_node_limits_its_history_only_after_its_watches_could_resume() -> None:
    bench = Bench(quota_bytes=0, kept_revisions=None)
    store = bench.store
    store.revision, store.size_bytes = 800, 1 << 40
    store.applied = SnapshotMeta(5, TERM - 1)  # a long replay
    assert not any(bench.tick() for _ in range(60))
    bench.apply_all()
    assert not any(bench.tick() for _ in range(LIMIT_AGE_MIN_S + 1))
    assert bench.tick() == [Compact(800, False)]


@pytest.mark.parametrize(("kept_revisions", "interval_ms"), [(100_000, 0), (None, 300_000)])
def test_a_history_whose_length_the_user_has_chosen_has_no_default_limit(
    kept_revisions: int | None, interval_ms: int
) -> None:
    bench = Bench(quota_bytes=0, kept_revisions=kept_revisions, interval_ms=interval_ms)
    bench.store.revision, bench.store.size_bytes = 800, 1 << 30
    assert not any(bench.tick() for _ in range(60))


def test_the_history_is_not_compacted_again_for_bytes_that_are_being_deleted(bench: Bench) -> None:
    bench.store.revision, bench.store.compacted_revision, bench.store.size_bytes = 80, 40, 600
    assert bench.tick() == []
    bench.keeping.compact_a_little(is_idle=True)
    assert bench.tick() == [Compact(60, False)]


def test_deletions_that_no_compaction_can_remove_block_nothing(bench: Bench) -> None:
    """The tombstones of the compacted revision stay until a write makes a newer revision."""
    bench.store.revision = bench.store.compacted_revision = 80
    bench.store.size_bytes, bench.store.alarms = 2000, [1]
    bench.keeping.on_tick(is_stopping=True)
    bench.keeping.compact_a_little(is_idle=True)
    assert bench.tick() == [LeaderAlarm(1, False)]
    bench.apply_all()
    bench.store.alarms = []
    assert bench.tick() == []
    assert not bench.keeping.is_overflowing()


def compact(bench: Bench, turns: int, *, is_idle: bool) -> list[int]:
    """Runs the given number of turns and returns the sizes of the compacted slices."""
    bench.store.slices.clear()
    for _ in range(turns):
        bench.keeping.compact_a_little(is_idle=is_idle)
    return bench.store.slices


def test_a_busy_node_compacts_one_slice_a_tick(bench: Bench) -> None:
    bench.store.compacted_revision, bench.store.has_more = 50, True
    bench.keeping.on_tick()
    assert compact(bench, 5, is_idle=False) == [COMPACT_SLICE_CHANGES]
    assert bench.keeping.has_more


def test_compaction_keeps_up_with_writes_that_never_pause(bench: Bench) -> None:
    bench.store.compacted_revision, bench.store.has_more = 50, True
    bench.store.revision += 1000
    bench.keeping.on_tick()
    assert sum(compact(bench, 20, is_idle=False)) == 2500


def test_an_idle_node_compacts_more_slices_up_to_a_limit(bench: Bench) -> None:
    """A store that cannot compact at the moment still reports remaining work. This must not cause a
    busy loop.
    """
    bench.store.compacted_revision, bench.store.has_more = 50, True
    bench.keeping.on_tick()
    assert len(compact(bench, 100, is_idle=True)) == 1 + IDLE_SLICES_MAX
    assert not bench.keeping.has_more


def test_a_finished_compaction_causes_no_work_until_the_next_compaction(
    bench: Bench,
) -> None:
    bench.store.compacted_revision = 50
    bench.keeping.on_tick()
    assert len(compact(bench, 5, is_idle=True)) == 1
    bench.keeping.on_tick()
    assert compact(bench, 5, is_idle=True) == []
    assert not bench.keeping.has_more
    bench.store.compacted_revision = 60
    assert bench.keeping.has_more


def test_the_state_of_an_installed_snapshot_is_compacted_again(bench: Bench) -> None:
    bench.store.compacted_revision = 50
    bench.keeping.on_tick()
    compact(bench, 5, is_idle=True)
    bench.keeping.on_installed()
    assert bench.keeping.has_more
