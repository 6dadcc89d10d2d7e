"""A peer's progress, and its window of appends in flight."""

import pytest

from metastore.node.raft.model import RaftFailed
from metastore.node.raft.progress import Inflights, Progress, ProgressState

PROBE, REPLICATE, SNAPSHOT = ProgressState.PROBE, ProgressState.REPLICATE, ProgressState.SNAPSHOT


def progress(state: ProgressState, match: int, next_index: int, pending: int = 0) -> Progress:
    return Progress(
        Inflights(256),
        match_index=match,
        next_index=next_index,
        state=state,
        pending_snapshot=pending,
        recently_active=True,
    )


def test_a_current_rejection_resumes_a_paused_peer_and_a_stale_one_does_not() -> None:
    peer = progress(PROBE, 0, 2)
    peer.flow_paused = True
    assert not peer.maybe_decrease(9, 9)
    assert peer.flow_paused
    assert peer.maybe_decrease(1, 1)
    assert not peer.flow_paused


def test_a_new_acknowledgement_resumes_a_paused_peer_and_an_old_one_does_not() -> None:
    peer = progress(PROBE, 1, 2)
    peer.flow_paused = True
    assert not peer.maybe_update(1)
    assert peer.flow_paused
    assert peer.maybe_update(2)
    assert not peer.flow_paused


@pytest.mark.parametrize(
    ("state", "pending", "next_index"),
    [(REPLICATE, 0, 2), (SNAPSHOT, 10, 11), (SNAPSHOT, 0, 2)],
)
def test_probing_starts_after_the_matched_entry_or_the_pending_snapshot(
    state: ProgressState, pending: int, next_index: int
) -> None:
    peer = progress(state, 1, 5, pending)
    peer.become_probe()
    assert (peer.state, peer.match_index, peer.next_index) == (PROBE, 1, next_index)
    assert peer.pending_snapshot == 0


def test_replicating_starts_after_the_matched_entry() -> None:
    peer = progress(PROBE, 1, 5)
    peer.become_replicate()
    assert (peer.state, peer.match_index, peer.next_index) == (REPLICATE, 1, 2)


def test_a_pending_snapshot_also_sets_the_commit_index_recorded_as_sent() -> None:
    peer = progress(PROBE, 1, 5)
    peer.become_snapshot(10)
    assert (peer.state, peer.match_index, peer.next_index) == (SNAPSHOT, 1, 11)
    assert (peer.pending_snapshot, peer.sent_commit) == (10, 10)


@pytest.mark.parametrize("change", ["become_probe", "become_replicate"])
def test_every_change_of_state_empties_the_window_and_resumes_the_peer(change: str) -> None:
    peer = progress(REPLICATE, 1, 5)
    peer.inflights.add(4, 1)
    peer.flow_paused = True
    getattr(peer, change)()
    assert peer.inflights.count == 0
    assert not peer.flow_paused


@pytest.mark.parametrize(
    ("index", "counts", "match", "next_index"),
    [(2, False, 3, 5), (3, False, 3, 5), (4, True, 4, 5), (5, True, 5, 6)],
)
def test_an_acknowledgement_raises_match_and_never_lowers_next(
    index: int, counts: bool, match: int, next_index: int
) -> None:
    peer = progress(PROBE, 3, 5)
    assert peer.maybe_update(index) is counts
    assert (peer.match_index, peer.next_index) == (match, next_index)


def test_an_acknowledgement_does_not_move_next_index_back_during_replication() -> None:
    peer = progress(REPLICATE, 3, 9)
    peer.maybe_update(4)
    assert (peer.match_index, peer.next_index) == (4, 9)


@pytest.mark.parametrize(
    ("state", "match", "next_index", "rejected", "hint", "counts", "expected_next"),
    [
        (REPLICATE, 5, 10, 5, 5, False, 10),
        (REPLICATE, 5, 10, 4, 4, False, 10),
        (REPLICATE, 5, 10, 9, 9, True, 6),
        (PROBE, 0, 0, 0, 0, False, 0),
        (PROBE, 0, 10, 5, 5, False, 10),
        (PROBE, 0, 10, 9, 9, True, 9),
        (PROBE, 0, 2, 1, 1, True, 1),
        (PROBE, 0, 1, 0, 0, True, 1),
        (PROBE, 0, 10, 9, 2, True, 3),
        (PROBE, 0, 10, 9, 0, True, 1),
        (PROBE, 4, 10, 9, 2, True, 5),
    ],
)
def test_a_rejection_moves_next_back_unless_it_is_stale(
    state: ProgressState,
    match: int,
    next_index: int,
    rejected: int,
    hint: int,
    counts: bool,
    expected_next: int,
) -> None:
    peer = progress(state, match, next_index)
    assert peer.maybe_decrease(rejected, hint) is counts
    assert (peer.match_index, peer.next_index) == (match, expected_next)


# Sending entries and the commit index


def test_replicating_moves_next_and_takes_one_slot_per_message() -> None:
    peer = progress(REPLICATE, 3, 4)
    peer.sent_entries(3, 100)
    assert (peer.next_index, peer.inflights.count, peer.flow_paused) == (7, 1, False)
    peer.inflights.free_to(5)
    assert peer.inflights.count == 1
    peer.inflights.free_to(6)
    assert peer.inflights.count == 0


def test_replicating_pauses_when_the_window_is_full_even_after_an_empty_message() -> None:
    peer = Progress(Inflights(1), state=REPLICATE)
    peer.sent_entries(1, 100)
    assert peer.flow_paused
    peer.flow_paused = False
    peer.sent_entries(0, 0)
    assert peer.flow_paused
    assert (peer.next_index, peer.inflights.count) == (2, 1)


def test_a_probe_pauses_only_after_entries_and_does_not_move_next_index() -> None:
    peer = progress(PROBE, 0, 1)
    peer.sent_entries(0, 0)
    assert not peer.flow_paused
    peer.sent_entries(2, 100)
    assert peer.flow_paused
    assert (peer.next_index, peer.inflights.count) == (1, 0)


def test_an_empty_probe_does_not_resume_a_paused_peer() -> None:
    peer = progress(PROBE, 0, 1)
    peer.flow_paused = True
    peer.sent_entries(0, 0)
    assert peer.flow_paused


def test_an_append_sent_during_a_snapshot_is_a_broken_invariant() -> None:
    with pytest.raises(RaftFailed):
        progress(SNAPSHOT, 0, 1, 5).sent_entries(1, 1)


@pytest.mark.parametrize(
    ("sent", "commit", "can_bump"),
    [(5, 5, False), (5, 4, False), (5, 6, True), (8, 9, True), (9, 12, False)],
)
def test_a_commit_index_is_sent_only_if_it_lets_the_peer_commit_more_entries(
    sent: int, commit: int, can_bump: bool
) -> None:
    peer = progress(REPLICATE, 7, 10)
    peer.sent_commit = sent
    assert peer.can_bump_commit(commit) is can_bump


def test_the_commit_index_recorded_as_sent_is_lowered_with_next_index() -> None:
    for change in (
        lambda peer: peer.become_probe(),
        lambda peer: peer.maybe_decrease(9, 3),
    ):
        peer = progress(REPLICATE, 3, 10)
        peer.sent_commit = 9
        change(peer)
        assert peer.sent_commit == 3
    peer = progress(PROBE, 3, 10)
    peer.sent_commit = 9
    peer.maybe_decrease(9, 5)
    assert (peer.next_index, peer.sent_commit) == (6, 5)


def test_a_copy_of_a_progress_does_not_change_with_the_original() -> None:
    peer = progress(REPLICATE, 3, 6)
    peer.inflights.add(5, 1)
    twin = peer.copy()
    assert str(twin) == str(peer)
    peer.inflights.add(6, 1)
    peer.maybe_update(6)
    assert twin.state is ProgressState.REPLICATE
    assert (twin.match_index, twin.next_index, twin.inflights.count) == (3, 6, 1)


@pytest.mark.parametrize(
    ("size", "bytes_max", "full_at", "free_to", "full_again_at"),
    [
        (1, 0, 1, 1, 2),
        (1, 10, 1, 1, 2),
        (15, 0, 15, 6, 22),
        (8, 400, 4, 2, 7),
        (8, 406, 4, 3, 8),
        (15, 408, 5, 1, 6),
    ],
)
def test_a_window_is_full_by_count_or_by_bytes_with_one_message_of_overshoot(
    size: int, bytes_max: int, full_at: int, free_to: int, full_again_at: int
) -> None:
    window = Inflights(size, bytes_max)

    def fill(first: int, end: int) -> None:
        for message in range(first, end):
            assert not window.is_full, f"full before message {message}"
            window.add(message, 100 + message)
        assert window.is_full

    fill(0, full_at)
    window.free_to(free_to)
    fill(full_at, full_again_at)


def test_a_window_of_no_messages_is_always_full() -> None:
    assert Inflights(0).is_full


def test_adding_to_a_full_window_is_a_broken_invariant() -> None:
    window = Inflights(1)
    window.add(1, 1)
    with pytest.raises(RaftFailed):
        window.add(2, 1)


def test_an_acknowledgement_between_two_messages_frees_those_below_it() -> None:
    window = Inflights(10)
    for index in (2, 4, 6):
        window.add(index, 1)
    window.free_to(1)
    assert window.count == 3
    window.free_to(5)
    assert window.count == 1


def test_resetting_an_in_flight_window_clears_its_count_and_bytes() -> None:
    window = Inflights(2, 10)
    window.add(1, 10)
    assert window.is_full
    window.reset()
    assert (window.count, window.is_full) == (0, False)
    window.add(1, 9)
    assert not window.is_full


def test_freeing_in_flight_messages_also_frees_their_bytes() -> None:
    window = Inflights(10, 10)
    window.add(1, 10)
    window.free_to(1)
    assert not window.is_full
