"""A node learns of a new data directory of node 2 before its log does.

The applied member list is that of a restored cluster, so it names no directory yet.
"""

from collections.abc import Callable

import pytest

from metastore.node.raft.messages import (
    AppendEntriesReply,
    Heartbeat,
    HeartbeatReply,
    RequestPreVoteReply,
    RequestVote,
    RequestVoteReply,
)
from metastore.node.raft.model import RaftRole
from metastore.node.runtime.effects import Outbox
from metastore.node.tests.driven_node import Runtime, ask, get, put, results
from metastore.node.tests.leader_messages import append, normal
from metastore.transport.peers.peer_header import RESTORED_DIRECTORY_ID_MAX
from metastore.transport.protocol.envelope import ProvisionalResults, ReadLevel

RESTORED, NEW = RESTORED_DIRECTORY_ID_MAX, RESTORED_DIRECTORY_ID_MAX + 1
VOTE_REQUEST = RequestVote(sender=2, to=1, term=2, last_log_index=9, last_log_term=1)
BOTH_DIRECTORIES = pytest.mark.parametrize(
    ("directory_id", "counts"), [(RESTORED, True), (NEW, False)], ids=["restored", "new"]
)


@pytest.fixture
def follower(make_runtime: Callable[..., Runtime]) -> Runtime:
    return make_runtime((1, 2, 3))


def learn_of(node: Runtime, directory_id: int) -> None:
    second = node.membership.infos()[1]._replace(directory_id=directory_id)
    node.cluster.connections.on_leader_members([second], 99)
    node.settle()


@BOTH_DIRECTORIES
def test_only_the_listed_directory_acknowledges_a_write(
    leader: Runtime, directory_id: int, counts: bool
) -> None:
    learn_of(leader, directory_id)
    ask(leader, 1, put(1))
    leader.settle()
    leader.receive(AppendEntriesReply(sender=2, to=1, term=2, index=leader.core.last_index))
    assert bool(results(leader)) is counts


@BOTH_DIRECTORIES
def test_only_the_listed_directory_confirms_a_read_index(
    leader: Runtime, directory_id: int, counts: bool
) -> None:
    learn_of(leader, directory_id)
    ask(leader, 1, get())
    leader.settle()
    sequence = leader.core.raft.reads.sequence
    leader.receive(HeartbeatReply(sender=2, to=1, term=2, read_sequence=sequence))
    assert bool(results(leader)) is counts


@BOTH_DIRECTORIES
def test_only_the_listed_directory_confirms_a_read_to_a_client(
    leader: Runtime, directory_id: int, counts: bool
) -> None:
    learn_of(leader, directory_id)
    ask(leader, 1, get(), ReadLevel.PROVISIONAL)
    leader.turn()
    (reply,) = leader.answers()
    assert isinstance(reply, ProvisionalResults)
    assert [(one.size, len(one.fingerprints)) for one in reply.quorums] == [(1, 1 + counts)]


@BOTH_DIRECTORIES
def test_only_the_listed_directory_elects_a_candidate(
    follower: Runtime, directory_id: int, counts: bool
) -> None:
    follower.core.campaign()
    follower.settle()
    follower.receive(RequestPreVoteReply(sender=3, to=1, term=2))
    learn_of(follower, directory_id)
    follower.receive(RequestVoteReply(sender=2, to=1, term=2))
    assert follower.core.role is (RaftRole.LEADER if counts else RaftRole.CANDIDATE)


@BOTH_DIRECTORIES
def test_only_the_listed_directory_gets_heartbeats(
    leader: Runtime, directory_id: int, counts: bool
) -> None:
    learn_of(leader, directory_id)
    leader.pass_ticks(1)
    assert {message.to for message in leader.sent()} == ({2, 3} if counts else {3})


def test_a_node_votes_for_a_new_directory_and_follows_it(follower: Runtime) -> None:
    learn_of(follower, NEW)
    follower.receive(VOTE_REQUEST, append([normal(2, put(1))]))
    follower.settle()
    assert follower.sent() == [
        RequestVoteReply(sender=1, to=2, term=2),
        AppendEntriesReply(sender=1, to=2, term=2, index=2),
    ]


@pytest.mark.parametrize("waits_in", ["core", "disk", "outbox"])
def test_a_vote_for_the_old_directory_is_not_sent_to_the_new_one(
    follower: Runtime, waits_in: str
) -> None:
    follower.core.step(VOTE_REQUEST)
    if waits_in == "disk":
        follower.turn()
    elif waits_in == "outbox":
        follower.settle()
    learn_of(follower, NEW)
    assert follower.sent() == []


def test_a_disk_that_is_never_idle_does_not_prolong_the_muting() -> None:
    fence = Outbox().fence
    fence.follow({2: 20}, {2: 20})
    fence.follow({}, {})
    fence.on_core_drained(submitted_count=5, durable_count=4)
    assert fence.muted == {2}
    fence.on_core_drained(submitted_count=6, durable_count=5)
    assert not fence.muted


def test_a_request_for_the_old_directory_is_not_sent_when_the_list_catches_up() -> None:
    fence = Outbox().fence
    fence.follow({2: 20}, {2: 21})
    fence.follow({2: 21}, {2: 21})
    assert not fence.may_send(Heartbeat(sender=1, to=2, term=2, commit_index=5))
