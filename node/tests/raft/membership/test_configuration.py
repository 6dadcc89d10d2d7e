"""Configurations, their majorities, and the tracker of votes and progress."""

from random import Random

import pytest

from metastore.node.raft.configuration import (
    INFINITE_INDEX,
    Configuration,
    Tracker,
    VoteResult,
    joint_commit,
    majority_commit,
    majority_vote,
)
from metastore.node.raft.model import (
    Change,
    ChangeType,
    ConfigurationChange,
    ConfigurationState,
    Transition,
)
from metastore.node.raft.progress import Inflights, Progress


def configuration(
    voters: tuple[int, ...],
    outgoing: tuple[int, ...] = (),
    learners: tuple[int, ...] = (),
    learners_next: tuple[int, ...] = (),
    auto_leave: bool = False,
) -> Configuration:
    return Configuration(
        frozenset(voters),
        frozenset(outgoing),
        frozenset(learners),
        frozenset(learners_next),
        auto_leave,
    )


def tracker(members: Configuration, match: dict[int, int] | None = None) -> Tracker:
    tracker = Tracker(256)
    progress = {
        node: Progress(
            Inflights(256),
            match_index=(match or {}).get(node, 0),
            is_learner=node in members.learners,
        )
        for node in reversed(members.all_ids())
    }
    tracker.install(members, progress)
    return tracker


@pytest.mark.parametrize(
    ("members", "text"),
    [
        (configuration(()), "voters=()"),
        (configuration((3, 1, 2)), "voters=(1 2 3)"),
        (configuration((1, 2, 3), (1,)), "voters=(1 2 3) voters_outgoing=(1)"),
        (configuration((1,), learners=(4,)), "voters=(1) learners=(4)"),
        (
            configuration((2, 3), (1, 2), (4,), (1,), True),
            "voters=(2 3) voters_outgoing=(1 2) learners=(4) learners_next=(1) auto_leave",
        ),
        # in hexadecimal, but ascending as numbers
        (configuration((16, 9, 10)), "voters=(9 10 16)"),
    ],
)
def test_the_text_of_a_configuration_lists_all_its_members(
    members: Configuration, text: str
) -> None:
    assert str(members) == text


def test_a_single_voter_is_a_singleton_unless_joint() -> None:
    assert configuration((1,), learners=(2,)).is_singleton
    assert not configuration((1,), (2,)).is_singleton
    assert not configuration((1, 2)).is_singleton


def test_the_state_of_a_configuration_lists_nodes_in_ascending_order() -> None:
    members = configuration((3, 2), (2, 1), (5, 4), (1,), True)
    assert members.to_state() == ConfigurationState((2, 3), (1, 2), (4, 5), (1,), True)


@pytest.mark.parametrize(
    ("change", "leaves"),
    [
        (ConfigurationChange(), True),
        (ConfigurationChange(context=b"manual"), True),
        (ConfigurationChange(transition=Transition.JOINT_EXPLICIT), False),
        (ConfigurationChange(transition=Transition.JOINT_IMPLICIT), False),
        (ConfigurationChange((Change(ChangeType.ADD_VOTER, 1),)), False),
    ],
)
def test_a_change_leaves_the_joint_configuration_if_it_is_automatic_and_empty(
    change: ConfigurationChange, leaves: bool
) -> None:
    assert change.is_leave_joint is leaves


# the tracker


def test_only_the_first_vote_of_a_node_counts() -> None:
    members = tracker(configuration((1, 2, 3)))
    members.record_vote(2, False)
    members.record_vote(2, True)
    assert members.tally() == (0, 1, VoteResult.PENDING)


def test_votes_are_counted_among_current_voters_only() -> None:
    members = tracker(configuration((1, 2, 3), learners=(4, 5)))
    for node in (1, 4, 5, 6):
        members.record_vote(node, True)
    assert members.tally() == (1, 0, VoteResult.PENDING)
    members.record_vote(3, True)
    assert members.tally() == (2, 0, VoteResult.WON)


def test_a_joint_election_counts_each_voter_once_and_needs_both_halves() -> None:
    members = tracker(configuration((1, 2, 3), (3, 4, 5)))
    for node in (1, 3):
        members.record_vote(node, True)
    members.record_vote(4, False)
    assert members.tally() == (2, 1, VoteResult.PENDING)
    members.record_vote(5, False)
    assert members.tally() == (2, 2, VoteResult.LOST)


def test_votes_are_cleared_for_a_new_election() -> None:
    members = tracker(configuration((1,)))
    members.record_vote(1, True)
    members.reset_votes()
    assert members.tally() == (0, 0, VoteResult.PENDING)


def test_entries_on_learners_do_not_count_for_the_commit_index() -> None:
    members = tracker(configuration((1, 2, 3), learners=(4, 5)), {1: 7, 4: 7, 5: 7})
    assert members.commit_index() == 0
    members.progress[2].maybe_update(6)
    assert members.commit_index() == 6


def test_a_joint_configuration_commits_what_both_halves_hold() -> None:
    members = tracker(configuration((1, 2, 3), (3, 4, 5)), {1: 9, 2: 9, 3: 9, 4: 4})
    assert members.commit_index() == 4


def test_a_joint_quorum_is_active_when_both_halves_are() -> None:
    members = tracker(configuration((1, 2, 3), (3, 4, 5)))
    for node in (1, 2, 3):
        members.progress[node].recently_active = True
    assert not members.quorum_active()
    members.progress[5].recently_active = True
    assert members.quorum_active()


def test_new_in_flight_windows_have_the_limits_of_the_tracker() -> None:
    window = Tracker(5, 10).new_inflights()
    window.add(1, 10)
    assert window.is_full
    assert Tracker(0).new_inflights().is_full


WON, PENDING, LOST = VoteResult.WON, VoteResult.PENDING, VoteResult.LOST


def ballots(votes: str) -> dict[int, bool]:
    """Votes of the nodes from 1 on: y, n, or _ for none yet."""
    return {node: vote == "y" for node, vote in enumerate(votes, 1) if vote != "_"}


@pytest.mark.parametrize(
    ("voters", "votes", "result"),
    [
        ((), "", WON),
        ((1,), "_", PENDING),
        ((1,), "n", LOST),
        ((1,), "y", WON),
        ((1, 2), "n_", LOST),
        ((1, 2), "y_", PENDING),
        ((1, 2), "yy", WON),
        ((1, 2, 3), "y__", PENDING),
        ((1, 2, 3), "yy_", WON),
        ((1, 2, 3), "ny_", PENDING),
        ((1, 2, 3), "nn_", LOST),
        ((1, 2, 3, 4), "yy__", PENDING),
        ((1, 2, 3, 4), "nn__", LOST),
        ((1, 2, 3), "nnyyy", LOST),  # 4 and 5 have no vote
    ],
)
def test_an_election_is_decided_as_soon_as_missing_votes_cannot_change_it(
    voters: tuple[int, ...], votes: str, result: VoteResult
) -> None:
    assert majority_vote(voters, ballots(votes)) is result


@pytest.mark.parametrize(
    ("indexes", "committed"),
    [
        ({1: None}, 0),
        ({1: 12}, 12),
        ({1: 5, 2: 12}, 5),
        ({1: 5, 2: None}, 0),
        ({1: None, 2: 101, 3: 103}, 101),
        ({1: 101, 2: 102, 3: 103}, 102),
        ({1: 101, 2: 101, 3: 103, 4: 104}, 101),
        ({1: 5, 2: 4, 3: 3, 4: 2, 5: 1}, 3),
    ],
)
def test_an_index_is_committed_when_a_majority_holds_it(
    indexes: dict[int, int | None], committed: int
) -> None:
    assert majority_commit(indexes, indexes.get) == committed


def test_without_voters_the_commit_index_is_unlimited() -> None:
    assert majority_commit((), lambda _: None) == INFINITE_INDEX
    assert joint_commit((), (), lambda _: None) == INFINITE_INDEX
    assert joint_commit((1,), (), lambda _: 7) == 7


def counted_commit(indexes: dict[int, int]) -> int:
    """The definition, by counting: the highest index that more than half of the voters reached."""
    reached = {
        index: sum(other >= index for other in indexes.values()) for index in {0, *indexes.values()}
    }
    return max(index for index, count in reached.items() if count > len(indexes) // 2)


def test_the_committed_index_equals_its_definition_by_counting() -> None:
    random = Random(7)
    for _ in range(2_000):
        size = random.randrange(1, 8)
        indexes = {node: random.randrange(6) for node in random.sample(range(1, 20), size)}
        known = {node: index for node, index in indexes.items() if index}
        assert majority_commit(indexes, known.get) == counted_commit(indexes), indexes
