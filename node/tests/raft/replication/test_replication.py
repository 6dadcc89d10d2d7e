"""Replication between a leader and its followers: appends, replies and repeated appends (§5.3).

Comments contain the name of the corresponding test of etcd's Raft library.
"""

from collections.abc import Sequence
from contextlib import nullcontext

import pytest

from metastore.node.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    Heartbeat,
    HeartbeatReply,
    Propose,
)
from metastore.node.raft.model import Entry, HardState, LeaderLacksEntries, LogLost, RaftRole
from metastore.node.raft.progress import ProgressState
from metastore.node.tests.raft.raft_network import Network
from metastore.node.tests.raft.raft_server import Server, accept, entries_of
from metastore.node.tests.raft.roles import appends, as_leader, progress_of, proposed

pytestmark = pytest.mark.usefixtures("storage_mode")


@pytest.mark.parametrize(
    ("prev_index", "prev_term", "new", "index"),
    [(1, 1, (Entry(3, 2),), 2), (2, 3, (), 2), (1, 1, (Entry(2, 2), Entry(3, 3)), 3)],
)
def test_a_follower_stops_if_the_leader_contradicts_a_committed_entry(
    prev_index: int, prev_term: int, new: tuple[Entry, ...], index: int
) -> None:
    # A majority has lost acknowledged entries, for example by an older copy of a disk.
    server = Server(1, log=(1, 2, 2, 2), hard_state=HardState(term=2, commit_index=3))
    append = AppendEntries(
        sender=2, to=1, term=3, prev_log_term=prev_term, prev_log_index=prev_index, entries=new
    )
    with pytest.raises(LeaderLacksEntries, match=f"node 2, does not have entry {index},"):
        server.step(append)


def test_a_leader_detects_a_follower_that_restarted_without_acknowledged_entries() -> None:
    network = Network.of(3)
    network.campaign(1)
    network.propose(1)
    core = network[1].core
    core.report_restarted(2)
    core.report_restarted(3)
    last = core.last_index
    refusal = {"to": 1, "term": core.term, "index": last, "rejected": True, "hint_term": 0}
    network[1].step(AppendEntriesReply(sender=2, hint_index=last, **refusal))
    assert core.truncated_peers() == []
    network[1].step(AppendEntriesReply(sender=3, hint_index=last - 1, **refusal))
    assert core.truncated_peers() == [3]


@pytest.mark.parametrize("holes", [(), (3,)])
def test_a_follower_forwards_a_proposal_to_the_leader(holes: Sequence[int]) -> None:
    # TestProposalByProxy; §8
    network = Network.of(3, holes=holes)
    network.campaign(1)
    network.propose(2)
    assert [type(one) for one in network.delivered].count(Propose) == 1
    expected = [Entry(1, 1), Entry(1, 2, data=b"somedata")]
    assert all(server.log == expected for server in network.servers.values())
    assert network[1].core.term == 1


@pytest.mark.parametrize(("reported", "commit"), [(3, 3), (1, 2)])
def test_a_heartbeat_raises_the_commit_index_and_is_answered_once(
    reported: int, commit: int
) -> None:
    # TestHandleHeartbeat
    server = Server(1, log=(1, 2, 3), hard_state=HardState(term=3, commit_index=2))
    server.step(Heartbeat(sender=2, to=1, term=3, commit_index=reported))
    assert server.core.commit_index == commit
    assert server.read() == [HeartbeatReply(sender=1, to=2, term=3)]


@pytest.mark.parametrize("is_synced", [True, False])
def test_a_heartbeat_that_is_meant_for_another_disk_commits_nothing(is_synced: bool) -> None:
    state = HardState(term=2, commit_index=1)
    server = Server(1, log=(1, 2, 2), hard_state=state, is_synced=is_synced)
    server.step(Heartbeat(sender=2, to=1, term=3, commit_index=3))
    with pytest.raises(LogLost) if is_synced else nullcontext():
        server.step(Heartbeat(sender=2, to=1, term=3, commit_index=4))
    assert server.core.commit_index == 1


def test_a_leader_resends_entries_after_a_heartbeat_reply_of_a_peer_that_is_behind() -> None:
    # TestHandleHeartbeatResp: nothing else detects a lost append
    server = as_leader(Server(1, voters=(1, 2), log=(1, 2, 3)))
    reply = HeartbeatReply(sender=2, to=1, term=server.core.term)
    for _ in range(2):
        server.step(reply)
        (append,) = appends(server.read())
    server.step(accept(append))
    server.step(*map(accept, appends(server.read())))
    server.read()
    server.step(reply)
    assert server.read() == []


def test_a_peer_receives_no_further_entries_until_it_answers_its_probe() -> None:
    # TestMsgAppRespWaitReset
    server = Server(1)
    to_2, to_3 = appends(server.elect())
    server.step(accept(to_2))
    assert server.core.commit_index == 1
    server.read()
    (append,) = proposed(server)
    assert (append.to, append.prev_log_index, len(append.entries)) == (2, 1, 1)
    server.step(accept(to_3))
    (append,) = appends(server.read())
    assert (append.to, append.prev_log_index, len(append.entries)) == (3, 1, 1)


@pytest.mark.parametrize(
    ("index", "rejected", "match", "next_index", "sent_after", "commit"),
    [
        (3, True, 0, 3, [], 0),  # stale: not the position that was probed
        (2, True, 0, 2, [1], 0),  # probes one entry earlier
        (2, False, 2, 4, [2, 2], 2),  # commits, and sends the commit index to both
        (0, False, 0, 4, [0], 0),  # confirms that the logs connect at the very start
    ],
)
def test_a_leader_finds_the_last_matching_entry_from_the_replies(
    index: int, rejected: bool, match: int, next_index: int, sent_after: list[int], commit: int
) -> None:
    # TestLeaderAppResp
    server = as_leader(Server(1, log=(1, 1), hard_state=HardState()))
    server.step(
        AppendEntriesReply(sender=2, to=1, term=1, index=index, rejected=rejected, hint_index=index)
    )
    progress = progress_of(server, 2)
    assert (progress.match_index, progress.next_index) == (match, next_index)
    sent = appends(server.read())
    assert [append.prev_log_index for append in sent] == sent_after
    assert [append.commit_index for append in sent] == [commit] * len(sent)


@pytest.mark.parametrize(
    ("role", "count"), [(RaftRole.LEADER, 2), (RaftRole.CANDIDATE, 0), (RaftRole.FOLLOWER, 0)]
)
def test_only_a_leader_sends_heartbeats(role: RaftRole, count: int) -> None:
    # TestRecvMsgBeat
    server = Server(1)
    if role is RaftRole.LEADER:
        server.lead()
    elif role is RaftRole.CANDIDATE:
        server.core.campaign()
        server.read()
    server.core.beat()
    sent = server.read()
    assert [type(message) for message in sent] == [Heartbeat] * count


@pytest.mark.parametrize(
    ("leader_log", "follower_log", "hint", "probe", "compacted"),
    [
        ((1, 2, 2, 4, 4, 4, 4), (1, 2, 2, *[3] * 8), (3, 7), (2, 3), 0),
        ((1, 2, 2, 3, 4, 4, 4, 5), (1, 2, 2, *[3] * 8), (3, 8), (3, 4), 0),
        ((1,) * 4, (1, 2, 2, 4), (1, 1), (1, 1), 0),
        ((1,) * 6, (1, 2, 2, 4), (1, 1), (1, 1), 0),
        ((1,) * 4, (1, 2, 2, 4, 4, 4), (1, 1), (1, 1), 0),
        ((1, 1, 1, 4, 5), (1, 1, 1, 4), (4, 4), (4, 4), 0),
        ((2, *[5] * 8), (2, *[4] * 5), (4, 6), (2, 1), 0),
        ((2,) * 5, (2, *[4] * 7), (2, 1), (2, 1), 0),
        # the follower no longer knows the term at the position it refuses
        ((1, 1, 3), (1, 1, 3, 3, 3), (0, 3), (1, 2), 5),
    ],
)
def test_one_rejection_skips_a_whole_term(
    leader_log: Sequence[int],
    follower_log: Sequence[int],
    hint: tuple[int, int],
    probe: tuple[int, int],
    compacted: int,
) -> None:
    # TestFastLogRejection; §5.3, end
    term = HardState(term=max(leader_log[-1], follower_log[-1]))
    leader = Server(1, voters=(1, 2), log=leader_log, hard_state=term)
    follower = Server(2, voters=(1, 2), log=follower_log, hard_state=term)
    if compacted:
        follower.storage.compact(compacted)
    (append,) = appends(leader.elect())
    assert append.prev_log_index == len(leader_log)
    # Not through step() and read(): a log compacted above its commit index breaks an invariant.
    follower.core.step(append)
    (reply,) = follower.core.raft.messages_after_append
    assert isinstance(reply, AppendEntriesReply)
    assert reply.rejected
    assert (reply.hint_term, reply.hint_index) == hint
    leader.step(reply)
    (append,) = appends(leader.read())
    assert (append.prev_log_term, append.prev_log_index) == probe


def test_a_late_rejection_does_not_move_the_probe_below_what_matches() -> None:
    # TestLogReplicationWithReorderedMessage
    leader = as_leader(Server(1, voters=(1, 2)))
    follower = Server(2, voters=(1, 2))
    progress_of(leader, 2).become_replicate()
    (first,) = proposed(leader, b"a")
    (second,) = proposed(leader, b"b")

    follower.step(second)
    (late_rejection,) = follower.read()
    assert late_rejection == AppendEntriesReply(
        sender=2, to=1, term=1, index=2, rejected=True, hint_index=0
    )
    follower.step(first)
    (acknowledgement,) = follower.read()
    assert acknowledgement == AppendEntriesReply(sender=2, to=1, term=1, index=2)

    leader.step(acknowledgement)
    leader.core.report_unreachable(2)
    leader.read()
    progress = progress_of(leader, 2)
    assert (progress.state, progress.match_index) == (ProgressState.PROBE, 2)
    leader.step(late_rejection)
    (probe,) = appends(leader.read())
    assert probe.prev_log_index == 2
    assert probe.entries == (Entry(1, 3, data=b"b"),)


def test_a_commit_index_whose_message_may_be_lost_is_sent_again_after_a_heartbeat() -> None:
    # The heartbeat contains a lower commit index than the append before it, which may be lost.
    server = Server(1)
    server.lead()
    to_2, to_3 = proposed(server)
    server.step(accept(to_3))
    assert [(one.to, one.commit_index) for one in appends(server.read())] == [(2, 2), (3, 2)]
    server.core.beat()
    server.read()
    server.step(accept(to_2))
    (news,) = appends(server.read())
    assert (news.to, news.entries, news.commit_index) == (2, (), 2)


def test_a_late_duplicate_of_an_append_keeps_the_entries_after_it() -> None:
    # §5.3: only a conflict may truncate; those entries may be acknowledged already
    server = Server(1)
    entries = entries_of((1, 1, 1))
    old = AppendEntries(sender=2, to=1, term=1, entries=entries[:1])
    server.step(old, AppendEntries(sender=2, to=1, term=1, entries=entries))
    server.read()
    server.step(old)
    assert server.read() == [AppendEntriesReply(sender=1, to=2, term=1, index=1)]
    assert server.log == list(entries)
