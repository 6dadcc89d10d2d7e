"""No node commits entries that it has not compared or that a quorum does not have (scenarios C2 to
C4, C6).
"""

from typing import Any

import pytest

from metastore.node.raft.messages import AppendEntries, AppendEntriesReply, Heartbeat
from metastore.node.raft.model import (
    ConfigurationChange,
    Entry,
    HardState,
    RaftFailed,
    ReadState,
    Role,
)
from metastore.node.raft.replication import broadcast_append
from metastore.node.tests.raft.change_group import changes
from metastore.node.tests.raft.raft_network import Network
from metastore.node.tests.raft.raft_server import Server, entries_of
from metastore.node.tests.raft.roles import progress_of
from metastore.node.tests.raft.sabotaged.log import (
    acknowledgements_beyond_the_log,
    acknowledgements_of_any_term,
    commits_what_was_not_compared,
    every_append_ends_the_log,
    late_writes_count,
    leaders_count_themselves,
    the_only_voter_is_oneself,
)

# C2


def an_empty_append_before_an_unknown_tail() -> int:
    """Returns the commit index of a follower whose entry 10 comes from a deposed leader. The new
    leader reports commit index 11 and a match up to entry 9.
    """
    server = Server(1, log=[1] * 10)
    append = AppendEntries(
        sender=2, to=1, term=2, prev_log_index=9, prev_log_term=1, commit_index=11
    )
    server.step(append)
    return server.core.commit_index


def test_a_follower_commits_only_entries_that_match_the_leaders_log() -> None:
    assert an_empty_append_before_an_unknown_tail() == 9


def test_twin_a_follower_commits_an_unmatched_entry_of_a_deposed_leader(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    commits_what_was_not_compared(monkeypatch)
    assert an_empty_append_before_an_unknown_tail() == 10


# C3


def the_first_append_arrives_again() -> list[int]:
    """Returns the log of a follower that has acknowledged three entries and then receives the first
    append again.
    """
    server = Server(2)
    first = AppendEntries(sender=1, to=2, term=1, entries=entries_of([1, 1]))
    rest = AppendEntries(
        sender=1, to=2, term=1, prev_log_index=2, prev_log_term=1, entries=entries_of([1], 3)
    )
    server.step(first, rest, first)
    server.read()
    return server.terms


def test_a_repeated_append_does_not_truncate_the_log() -> None:
    assert the_first_append_arrives_again() == [1, 1, 1]


def test_twin_truncating_the_log_at_every_append_loses_acknowledged_entries(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    every_append_ends_the_log(monkeypatch)
    assert the_first_append_arrives_again() == [1, 1]


# C4


def an_answer_of_an_earlier_term(index: int = 3, term: int = 1) -> Server:
    """Returns a leader that receives an old acknowledgement.

    Node 1 leads in term 3 with entries 1 to 3 of term 1. Node 2 acknowledged these entries in term
    1 and later replaced them by those of another leader. The reply of term 1 arrives only now.
    """
    leader = Server(1, log=[1, 1, 1], hard_state=HardState(2, 0, 0))
    leader.elect()
    assert leader.core.term == 3
    leader.step(AppendEntriesReply(sender=2, to=1, term=term, index=index))
    return leader


def test_a_leader_ignores_acknowledgements_from_its_own_earlier_term() -> None:
    assert progress_of(an_answer_of_an_earlier_term(), 2).match_index == 0


def test_twin_a_leader_counts_overwritten_entries_acknowledged_in_an_earlier_term(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    acknowledgements_of_any_term(monkeypatch)
    assert progress_of(an_answer_of_an_earlier_term(), 2).match_index == 3


def test_a_leader_ignores_acknowledgements_beyond_its_own_log() -> None:
    leader = an_answer_of_an_earlier_term(index=5, term=3)
    assert progress_of(leader, 2).match_index == 0


def test_twin_accepting_an_acknowledgement_beyond_the_log_breaks_an_invariant(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    acknowledgements_beyond_the_log(monkeypatch)
    with pytest.raises(RaftFailed, match="matches what we do not hold"):
        an_answer_of_an_earlier_term(index=5, term=3)


def the_same_entry_written_over_and_back() -> Server:
    """Returns a server that writes entry 1 three times.

    The first version is being written when a leader of term 2 replaces it. The leader of term 3
    restores the first version. The first write completes and the entry is reported as committed.
    Then the second write completes.
    """
    server = Server(2, async_storage_writes=True)
    first, other = Entry(1, 1, data=b"first"), Entry(2, 1, data=b"other")
    for sender, term, entry in ((1, 1, first), (3, 2, other), (1, 3, first)):
        server.step(AppendEntries(sender=sender, to=2, term=term, entries=(entry,)))
        server.read()
    assert len(server.appends) == 3
    server.write(1)
    server.step(Heartbeat(sender=1, to=2, term=3, commit_index=1))
    server.read()
    return server


def test_a_late_write_of_an_overwritten_entry_does_not_make_the_restored_entry_durable() -> None:
    server = the_same_entry_written_over_and_back()
    assert not server.applies
    server.settle()
    assert server.applied == server.log == [Entry(1, 1, data=b"first")]


def test_twin_an_entry_marked_durable_by_a_late_write_is_applied_before_it_is_stored(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    late_writes_count(monkeypatch)
    server = the_same_entry_written_over_and_back()
    assert server.applies  # although the disk is about to receive the other version
    server.write(1)
    assert server.log == [Entry(2, 1, data=b"other")]
    assert server.core.raft.log.term(1) == 2  # the core regards this entry as committed


# C6


def without_step_down(**settings: Any) -> dict[str, Any]:
    return {"step_down_on_removal": False, "check_quorum": False, **settings}


def a_leader_that_is_no_voter(text: str) -> Network:
    """Returns a network of 1 to 4 whose leader 1 is not a voter.

    Node 1 was removed or became a learner, and still leads. The links to 3 and 4 are then cut, so
    that only node 2 can acknowledge. This is no majority of 2, 3 and 4. A new entry is proposed.
    """
    network = Network.of(4, **without_step_down())
    network.campaign(1)
    network.change(1, ConfigurationChange(tuple(changes(text))))
    assert network[1].core.role is Role.LEADER
    network.isolate(3)
    network.isolate(4)
    if text.startswith("l"):
        network.propose(1, b"of a leader that is no voter")
    # The leader accepts no proposals, but one may have been in progress when the leader was
    # removed.
    else:
        network[1].core.raft.append_own((Entry(0, 0),))
        broadcast_append(network[1].core.raft)
        network.settle()
    return network


@pytest.mark.parametrize("text", ["r1", "l1"])
def test_a_leader_that_is_not_a_voter_does_not_count_its_own_entries(text: str) -> None:
    leader = a_leader_that_is_no_voter(text)[1].core
    assert leader.commit_index == leader.last_index - 1


@pytest.mark.parametrize("text", ["r1", "l1"])
def test_twin_a_nonvoting_leader_that_counts_itself_commits_without_a_majority(
    text: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    leaders_count_themselves(monkeypatch)
    leader = a_leader_that_is_no_voter(text)[1].core
    assert leader.commit_index == leader.last_index


def a_read_at_a_leader_beside_the_only_voter() -> list[ReadState]:
    """Returns the reads that node 1 confirms. Voters 1 and 2 exist until 1 becomes a learner and
    still leads. Then the link is cut and a read is requested.
    """
    network = Network.of(2, **without_step_down())
    network.campaign(1)
    network.change(1, ConfigurationChange(tuple(changes("l1"))))
    network.isolate(2)
    network[1].core.read_index(b"read")
    network.settle()
    return network[1].read_states


def test_a_nonvoting_leader_needs_a_reply_of_the_only_voter_to_confirm_a_read() -> None:
    assert a_read_at_a_leader_beside_the_only_voter() == []


def test_twin_a_nonvoting_leader_that_counts_as_the_only_voter_confirms_a_read_alone(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    the_only_voter_is_oneself(monkeypatch)
    assert a_read_at_a_leader_beside_the_only_voter() != []
