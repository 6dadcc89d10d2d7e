"""The log: reading, compacting, appending, committing and applying (paper §5.3, §5.4)."""

import pytest

from metastore.node.raft.events import EventKind
from metastore.node.raft.log import RaftLog
from metastore.node.raft.model import ENTRY_OVERHEAD_BYTES, NO_LIMIT, Entry, RaftFailed, Snapshot
from metastore.node.raft.storage import LogCompacted, LogUnavailable, MemoryStorage
from metastore.node.tests.raft.log_builder import Log, Terms, entries


@pytest.mark.parametrize(
    ("index", "term", "expected"),
    [
        (100, 2, 100),
        (5, 6, 5),
        (5, 5, 5),
        (5, 4, 2),
        (5, 2, 2),
        (5, 1, 0),
        (1, 2, 1),
        (1, 1, 0),
        (0, 0, 0),
    ],
)
def test_find_conflict_by_term_returns_the_last_entry_with_a_term_not_above_the_given(
    index: int, term: int, expected: int
) -> None:
    log = Log(2, 2, 5, 5, 5)
    known = log.term_or_zero(expected)
    assert log.find_conflict_by_term(index, term) == (expected, known)


@pytest.mark.parametrize(
    ("index", "term", "expected"),
    [
        (30, 3, 30),
        (14, 9, 14),
        (14, 4, 14),
        (14, 3, 12),
        (14, 2, 9),
        (11, 5, 11),
        (10, 5, 10),
        (10, 3, 10),
        (10, 2, 9),
        (9, 2, 9),
        (4, 2, 4),
        (0, 0, 0),
    ],
)
@pytest.mark.parametrize("stable", [(), (3, 3, 4), (3, 3, 4, 4, 4)])
def test_find_conflict_by_term_returns_term_zero_outside_the_log(
    stable: Terms, index: int, term: int, expected: int
) -> None:
    log = Log(*(3, 3, 4, 4, 4)[len(stable) :], stable=stable, after=(10, 3))
    known = log.term_or_zero(expected)
    assert log.find_conflict_by_term(index, term) == (expected, known)
    assert (known == 0) == (not 10 <= expected <= 15)


HALF = 4  # entries in storage, and as many unstable ones


def two_halves() -> Log:
    return Log(*(1,) * HALF, stable=(1,) * HALF, after=(100, 1))


@pytest.mark.parametrize(
    ("low", "high", "limit_entries", "expected"),
    [
        (101, 103, None, 2),
        (103, 105, None, 2),
        (104, 106, None, 2),
        (105, 107, None, 2),
        (101, 109, None, 8),
        (109, 109, None, 0),
        (104, 107, 0, 1),
        (105, 107, 0, 1),
        (101, 107, 2, 2),
        (103, 107, 2, 2),
        (103, 107, 3, 3),
        (104, 107, 1, 1),
        (104, 107, 2, 2),
        (105, 107, 1, 1),
        (106, 109, 2, 2),
    ],
)
def test_a_slice_of_stored_and_unstable_entries_respects_the_size_limit(
    low: int, high: int, limit_entries: int | None, expected: int
) -> None:
    limit = NO_LIMIT if limit_entries is None else limit_entries * ENTRY_OVERHEAD_BYTES
    assert two_halves().slice(low, high, limit) == entries(low, *(1,) * expected)


@pytest.mark.parametrize("low", [102, 103, 104, 105])
def test_a_slice_contains_only_entries_that_fit_completely_into_the_limit(low: int) -> None:
    size = ENTRY_OVERHEAD_BYTES
    assert len(two_halves().slice(low, low + 4, 3 * size - 1)) == 2
    assert len(two_halves().slice(low, low + 4, 3 * size)) == 3


def test_a_slice_cut_within_the_storage_contains_no_unstable_entries() -> None:
    storage = MemoryStorage()
    storage.append((Entry(1, 1), Entry(1, 2, data=b"much longer")))
    log = RaftLog(storage, NO_LIMIT, lambda kind, fields: None)
    log.append(entries(3, 1))
    assert log.slice(1, 4, 2 * ENTRY_OVERHEAD_BYTES) == entries(1, 1)


def test_a_slice_below_the_first_index_raises_compacted() -> None:
    with pytest.raises(LogCompacted):
        two_halves().slice(100, 103)
    with pytest.raises(LogCompacted):
        two_halves().entries(99)


@pytest.mark.parametrize(("low", "high"), [(104, 103), (108, 110), (110, 111)])
def test_a_slice_outside_the_log_is_a_broken_invariant(low: int, high: int) -> None:
    with pytest.raises(RaftFailed):
        two_halves().slice(low, high)


def test_reading_from_beyond_the_end_of_the_log_returns_no_entries() -> None:
    assert two_halves().entries(109) == ()
    assert two_halves().entries(107) == entries(107, 1, 1)


@pytest.mark.parametrize("page_entries", [0, 3, 100])
def test_a_scan_yields_every_entry_once(page_entries: int) -> None:
    seen = two_halves().scan(101, 109, page_entries * ENTRY_OVERHEAD_BYTES)
    assert tuple(seen) == entries(101, *(1,) * 8)


def test_terms_are_known_from_the_compacted_position_to_the_end() -> None:
    log = Log(7, 8, stable=(5, 6), after=(100, 4))
    assert [log.term(index) for index in range(100, 105)] == [4, 5, 6, 7, 8]
    with pytest.raises(LogCompacted):
        log.term(99)
    with pytest.raises(LogUnavailable):
        log.term(105)
    assert (log.term_or_zero(99), log.term_or_zero(105)) == (0, 0)
    assert (log.match_term(99, 0), log.match_term(105, 0)) == (False, False)


def test_a_pending_snapshot_hides_the_entries_in_the_storage() -> None:
    log = Log(stable=(1, 1, 1), after=(100, 1))
    log.restore(Snapshot(105, 3))
    for index in (100, 103, 104):
        with pytest.raises(LogCompacted):
            log.term(index)
    assert log.term(105) == 3
    with pytest.raises(LogUnavailable):
        log.term(106)
    assert (log.first_index, log.last_index, log.last_term) == (106, 105, 3)


def test_an_unstable_truncation_hides_the_truncated_entries_in_the_storage() -> None:
    log = Log(stable=(1, 1, 1))
    log.append(entries(2, 2))
    assert log.last_index == 2
    with pytest.raises(LogUnavailable):
        log.term(3)


def test_a_restored_snapshot_replaces_the_log_and_is_committed() -> None:
    log = Log(2, 2, stable=(1, 1), commit=1)
    snapshot = Snapshot(9, 3)
    log.restore(snapshot)
    assert (log.commit_index, log.last_applied, log.applying_index) == (9, 0, 0)
    assert (log.snapshot(), log.unstable.next_snapshot()) == (snapshot, snapshot)
    assert log.has_pending_snapshot
    assert log.unstable.has_next
    kind, fields = log.events[-1]
    assert kind is EventKind.RESTORE_STARTED
    assert (fields["index"], fields["term"]) == (9, 3)
    assert (fields["commit"], fields["offset"], fields["count"]) == (1, 3, 2)  # of the old log
    log.unstable.accept_in_progress()
    assert not log.unstable.has_next
    log.unstable.stable_snapshot_to(9)
    assert not log.has_pending_snapshot


def test_unstable_entries_are_handed_out_once() -> None:
    log = Log(1, 2)
    assert log.unstable.has_next
    assert log.unstable.next_entries() == entries(1, 1, 2)
    log.unstable.accept_in_progress()
    assert not log.unstable.has_next
    assert log.unstable.next_entries() == ()


def test_compaction_leaves_the_entries_above_it() -> None:
    log = Log(stable=(1,) * 1000, commit=1000)
    for point, left in ((300, 700), (500, 500), (800, 200), (900, 100)):
        log.storage.compact(point)
        assert len(log.entries(log.first_index)) == left
    with pytest.raises(LogCompacted):
        log.storage.compact(800)
    with pytest.raises(RaftFailed):
        log.storage.compact(1001)


def test_entries_above_a_compaction_stay_readable_and_new_ones_can_be_appended() -> None:
    log = Log(*range(751, 1001), stable=tuple(range(1, 751)), commit=750)
    log.applied_to(750, 0)
    log.storage.compact(500)
    assert log.last_index == 1000
    for index in range(500, 1001):
        assert log.term(index) == index
        assert log.match_term(index, index)
    assert log.unstable.next_entries() == entries(751, *range(751, 1001))
    assert log.append(entries(1001, 1000)) == 1001
    assert log.entries(1001) == entries(1001, 1000)


def test_a_new_log_is_committed_and_applied_up_to_the_compacted_index() -> None:
    log = Log(stable=(4, 4), after=(10, 3))
    assert (log.commit_index, log.last_applied, log.applying_index) == (10, 10, 10)
    assert (log.first_index, log.last_index, log.unstable.offset) == (11, 12, 13)


@pytest.mark.parametrize(
    ("first", "terms", "conflict"),
    [
        (1, (), 0),
        (1, (1, 2, 3), 0),
        (2, (2, 3), 0),
        (3, (3,), 0),
        (1, (1, 2, 3, 4, 4), 4),
        (2, (2, 3, 4, 5), 4),
        (3, (3, 4, 4), 4),
        (4, (4, 4), 4),
        (1, (4, 4), 1),
        (2, (1, 4, 4), 2),
        (3, (1, 2, 4, 4), 3),
    ],
)
@pytest.mark.parametrize("log", [Log(1, 2, 3), Log(stable=(1, 2, 3)), Log(3, stable=(1, 2))])
def test_a_conflict_is_the_first_entry_the_log_does_not_have(
    log: Log, first: int, terms: Terms, conflict: int
) -> None:
    assert log.find_conflict(entries(first, *terms)) == conflict


def test_a_conflict_is_reported_only_if_it_overwrites_an_entry() -> None:
    log = Log(1, 2, 3)
    log.find_conflict(entries(4, 4))
    assert log.events == []
    log.find_conflict(entries(2, 4))
    fields = {"index": 2, "existing_term": 2, "conflicting_term": 4}
    assert log.events == [(EventKind.CONFLICT_FOUND, fields)]


@pytest.mark.parametrize(
    ("first", "terms", "last", "expected", "offset"),
    [
        (0, (), 2, (1, 2), 3),
        (3, (2,), 3, (1, 2, 2), 3),
        (1, (2,), 1, (2,), 1),
        (2, (3, 3), 3, (1, 3, 3), 2),
    ],
)
def test_an_append_replaces_what_it_overlaps_and_makes_it_unstable(
    first: int, terms: Terms, last: int, expected: Terms, offset: int
) -> None:
    log = Log(stable=(1, 2))
    assert log.append(entries(first, *terms)) == last
    assert (log.terms, log.unstable.offset) == (expected, offset)


def test_an_append_over_committed_entries_is_a_broken_invariant() -> None:
    with pytest.raises(RaftFailed):
        Log(1, 2, commit=2).append(entries(2, 3))


@pytest.mark.parametrize(
    ("prev", "leader_commit", "batch", "last", "commit"),
    [
        ((2, 3), 3, [(4, 4)], None, 1),
        ((3, 4), 3, [(5, 4)], None, 1),
        ((3, 3), 3, [], 3, 3),
        ((3, 3), 4, [], 3, 3),
        ((3, 3), 2, [], 3, 2),
        ((3, 3), 0, [], 3, 1),
        ((0, 0), 3, [], 0, 1),
        ((3, 3), 3, [(4, 4)], 4, 3),
        ((3, 3), 4, [(4, 4)], 4, 4),
        ((3, 3), 5, [(4, 4)], 4, 4),
        ((3, 3), 5, [(4, 4), (5, 4)], 5, 5),
        ((2, 2), 3, [(3, 4)], 3, 3),
        ((1, 1), 3, [(2, 4)], 2, 2),
        ((1, 1), 3, [(2, 4), (3, 4)], 3, 3),
    ],
)
def test_a_matching_append_is_accepted_and_commits_no_entry_after_its_last_one(
    prev: tuple[int, int],
    leader_commit: int,
    batch: list[tuple[int, int]],
    last: int | None,
    commit: int,
) -> None:
    log = Log(1, 2, 3, commit=1)
    before = log.terms
    prev_term, prev_index = prev
    new = tuple(Entry(term, index) for index, term in batch)
    assert log.maybe_append(prev_index, prev_term, leader_commit, new) == last
    assert log.commit_index == commit
    if last is None:
        assert log.terms == before
    elif batch:
        assert log.slice(prev_index + 1, prev_index + 1 + len(new)) == new


def test_a_leaders_append_that_conflicts_with_a_committed_entry_is_a_broken_invariant() -> None:
    with pytest.raises(RaftFailed):
        Log(1, 2, 3, commit=1).maybe_append(0, 0, 3, entries(1, 4))


def test_a_partly_matching_append_replaces_the_log_from_the_conflict_on() -> None:
    log = Log(stable=(1, 2, 3), commit=1)
    assert log.maybe_append(1, 1, 1, entries(2, 2, 4, 4)) == 4
    assert log.terms == (1, 2, 4, 4)
    assert log.unstable.offset == 3


def test_the_commit_index_rises_and_never_falls() -> None:
    log = Log(1, 2, 3, commit=2)
    log.commit_to(1)
    assert log.commit_index == 2
    log.commit_to(3)
    assert log.commit_index == 3


def test_committing_beyond_the_last_entry_is_a_broken_invariant() -> None:
    with pytest.raises(RaftFailed):
        Log(1, 2, 3, commit=2).commit_to(4)


@pytest.mark.parametrize(
    ("index", "term", "commits"),
    [(2, 1, True), (3, 2, True), (1, 1, False), (2, 2, False), (3, 1, False), (4, 2, False)],
)
def test_only_an_entry_of_the_given_term_is_committed_by_a_quorum(  # §5.4.2
    index: int, term: int, commits: bool
) -> None:
    log = Log(1, 1, 2, commit=1)
    assert log.maybe_commit(index, term) is commits
    assert log.commit_index == (index if commits else 1)


def test_term_zero_never_commits() -> None:
    assert not Log(0, after=(1, 0), commit=1).maybe_commit(2, 0)


def log_through_6(bytes_max: int = NO_LIMIT) -> RaftLog:
    """Snapshot at 3, entries 4 to 6 of which 4 is stable, committed through 5, applied to 3."""
    storage = MemoryStorage()
    storage.apply_snapshot(Snapshot(3, 1))
    log = RaftLog(storage, bytes_max, lambda kind, fields: None)
    entries = [Entry(1, index) for index in (4, 5, 6)]
    log.append(entries)
    storage.append(entries[:1])
    log.unstable.stable_to(4, 1)
    log.maybe_commit(5, 1)
    return log


def is_paused(log: RaftLog) -> bool:
    """Adds a committed entry. Returns whether the log still hands out no entries."""
    log.unstable.entries.append(Entry(1, 7))
    log.commit_index = 7
    log.unstable.offset_in_progress = log.unstable.offset
    return not log.has_next_committed(True)


@pytest.mark.parametrize(
    ("applied", "applying", "allow_unstable", "expected"),
    [
        (3, 3, True, [4, 5]),
        (3, 4, True, [5]),
        (3, 5, True, []),
        (4, 4, True, [5]),
        (4, 5, True, []),
        (5, 5, True, []),
        (3, 3, False, [4]),
        (3, 4, False, []),
        (3, 5, False, []),
        (4, 4, False, []),
        (4, 5, False, []),
        (5, 5, False, []),
    ],
)
def test_committed_entries_are_handed_out_once_and_unstable_ones_only_if_allowed(
    applied: int, applying: int, allow_unstable: bool, expected: list[int]
) -> None:
    log = log_through_6()
    log.applied_to(applied, 0)
    log.accept_applying(applying, 0, allow_unstable)
    # The acknowledgement ends the pause after a batch that was cut at `applying`.
    log.applied_to(applied, 0)
    assert log.has_next_committed(allow_unstable) is bool(expected)
    assert [entry.index for entry in log.next_committed(allow_unstable)] == expected


def test_no_entries_are_handed_out_while_applying_is_paused() -> None:
    log = log_through_6()
    log.accept_applying(4, 0, True)  # a batch that was cut
    assert not log.has_next_committed(True)
    assert log.next_committed(True) == ()


def test_nothing_is_handed_out_while_a_snapshot_is_pending() -> None:
    log = log_through_6()
    log.restore(Snapshot(9, 1))
    assert not log.has_next_committed(True)
    log.unstable.accept_in_progress()
    assert not log.has_next_committed(True)
    assert log.next_committed(True) == ()


@pytest.mark.parametrize(
    ("index", "size", "allow_unstable", "paused"),
    [
        *((index, size, True, True) for index in (3, 4) for size in (99, 100, 101)),
        (5, 99, True, False),
        (5, 100, True, True),
        (5, 101, True, True),
        *((3, size, False, True) for size in (99, 100, 101)),
        *((index, 99, False, False) for index in (4, 5)),
        *((index, size, False, True) for index in (4, 5) for size in (100, 101)),
    ],
)
def test_applying_pauses_at_the_byte_limit_and_after_a_cut_batch(
    index: int, size: int, allow_unstable: bool, paused: bool
) -> None:
    log = log_through_6(bytes_max=100)
    log.accept_applying(index, size, allow_unstable)
    assert is_paused(log) is paused


@pytest.mark.parametrize(
    ("index", "acknowledged", "outstanding", "paused"),
    [
        (4, 4, 101, True),
        (4, 5, 100, True),
        (4, 6, 99, False),
        (5, 4, 101, True),
        (5, 5, 100, True),
        (5, 6, 99, False),
        (4, 105, 0, False),
        (4, 106, 0, False),
    ],
)
def test_an_acknowledgement_frees_its_bytes_for_further_entries(
    index: int, acknowledged: int, outstanding: int, paused: bool
) -> None:
    log = log_through_6(bytes_max=100)
    log.accept_applying(5, 105, True)
    log.applied_to(index, acknowledged)
    assert (log.last_applied, log.applying_index) == (index, 5)
    # The outstanding bytes determine how many more bytes fit before the pause.
    assert is_paused(log) is paused
    if not paused:
        log.accept_applying(7, 99 - outstanding, True)
        assert log.has_next_committed(True) is False
        log.applied_to(7, 0)
        log.unstable.entries.append(Entry(1, 8))
        log.commit_index = 8
        assert log.has_next_committed(True)
        log.accept_applying(8, 1, True)
        log.unstable.entries.append(Entry(1, 9))
        log.commit_index = 9
        assert not log.has_next_committed(True)


def test_a_batch_to_apply_respects_the_size_limit_but_has_at_least_one_entry() -> None:
    size = ENTRY_OVERHEAD_BYTES
    for limit, count in ((1, 1), (size, 1), (2 * size - 1, 1), (2 * size, 2)):
        assert len(log_through_6(limit).next_committed(True)) == count


def test_bytes_not_acknowledged_count_against_the_next_batch() -> None:
    size = ENTRY_OVERHEAD_BYTES
    log = log_through_6(3 * size)
    log.commit_to(6)
    log.accept_applying(4, 2 * size, True)
    log.applied_to(3, 0)
    assert [entry.index for entry in log.next_committed(True)] == [5]


def test_applying_or_acknowledging_uncommitted_entries_is_a_broken_invariant() -> None:
    with pytest.raises(RaftFailed):
        log_through_6().accept_applying(6, 0, True)
    with pytest.raises(RaftFailed):
        log_through_6().applied_to(6, 0)


def test_the_applied_index_never_falls() -> None:
    log = log_through_6()
    log.applied_to(5, 0)
    with pytest.raises(RaftFailed):
        log.applied_to(4, 0)


def test_acknowledging_entries_that_were_not_handed_out_also_moves_the_applying_index() -> None:
    log = log_through_6()
    log.applied_to(5, 0)
    assert log.applying_index == 5
    assert not log.has_next_committed(True)
