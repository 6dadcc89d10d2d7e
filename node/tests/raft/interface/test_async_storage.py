"""Storage that confirms writes late: many writes are pending, they are confirmed in groups, and
nothing is lost.
"""

from typing import Any

import pytest

from integration.support.raft_invariants import check_invariants
from metastore.node.raft.events import EventKind
from metastore.node.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    Heartbeat,
    Message,
    RequestVote,
)
from metastore.node.raft.model import Entry, RaftRole
from metastore.node.tests.raft.raft_server import Server, accept, grant


def leader(**settings: Any) -> Server:
    """Returns node 1 of 3 after its election. The empty entry of its term is committed."""
    server = Server(1, slow_storage=True, **settings)
    server.core.campaign()
    requests = [message for message in server.settle() if isinstance(message, RequestVote)]
    server.step(*(grant(request) for request in requests))
    appends = [message for message in server.settle() if isinstance(message, AppendEntries)]
    server.step(*(accept(append) for append in appends))
    server.settle()
    assert server.core.role is RaftRole.LEADER
    assert server.core.last_applied == 1
    return server


def appends_to(node: int, messages: list[Message]) -> list[AppendEntries]:
    return [one for one in messages if isinstance(one, AppendEntries) and one.to == node]


@pytest.mark.parametrize("group", [1, 3, 7, 100])
def test_a_leader_applies_all_entries_when_many_writes_are_confirmed_in_groups(group: int) -> None:
    server = leader()
    sent: list[Message] = []
    for number in range(100):
        server.core.propose(b"%d" % number)
        sent += server.read()
    assert len(server.appends) == 100
    server.step(*(accept(append) for append in (*appends_to(2, sent), *appends_to(3, sent))))
    # The two other nodes have committed the entries. The leader has not written them yet and
    # therefore must not apply them.
    server.read()
    assert server.core.commit_index == 101
    assert not server.applies
    while server.appends:
        server.write(group)
        server.read()
        server.apply()
    server.settle()
    check_invariants(server.core.raft)
    assert [entry.data for entry in server.applied[1:]] == [b"%d" % n for n in range(100)]
    assert server.core.last_applied == server.core.commit_index == 101
    assert server.core.raft.log.unstable.entries == []


def test_a_group_of_replies_may_confirm_an_entry_twice() -> None:
    # The second write contains only the commit index. Its reply contains the end of the log, which
    # the first reply has already confirmed. This is normal and only recorded as an event.
    events: list[EventKind] = []
    server = leader(tracer=lambda kind, _: events.append(kind))
    server.core.propose(b"data")
    appends = [one for one in server.read() if isinstance(one, AppendEntries)]
    server.step(*(accept(append) for append in appends))
    server.read()
    assert len(server.appends) == 2
    server.write()
    assert EventKind.STABLE_ENTRY_MISSING in events
    server.settle()
    assert server.applied[-1].data == b"data"


def test_a_leader_does_not_count_its_own_entry_before_the_write_is_confirmed() -> None:
    server = leader(voters=(1, 2))
    server.core.propose(b"data")
    server.read()
    server.step(AppendEntriesReply(sender=2, to=1, term=1, index=2))
    assert server.core.commit_index == 1
    server.write()
    assert server.core.commit_index == 2


def test_a_follower_acknowledges_entries_only_after_they_are_written() -> None:
    server = Server(2, slow_storage=True)
    entries = tuple(Entry(1, index) for index in (1, 2, 3))
    server.step(AppendEntries(sender=1, to=2, term=1, entries=entries))
    assert server.read() == []
    assert server.write() == [AppendEntriesReply(sender=2, to=1, term=1, index=3)]


def test_a_vote_is_sent_only_after_it_is_written() -> None:
    server = Server(2, slow_storage=True)
    server.step(RequestVote(sender=1, to=2, term=1))
    assert server.read() == []
    (vote,) = server.write()
    assert vote == grant(RequestVote(sender=1, to=2, term=1))
    assert server.storage.initial_state()[0].voted_for == 1


def test_a_deposed_leader_with_pending_writes_adopts_the_new_leaders_log() -> None:
    server = leader()
    for _ in range(10):
        server.core.propose(b"old")
    server.read()
    new = tuple(Entry(2, index, data=b"new") for index in (2, 3))
    server.step(
        AppendEntries(
            sender=2, to=1, term=2, prev_log_index=1, prev_log_term=1, entries=new, commit_index=3
        )
    )
    server.read()
    # The replies of the old term arrive one by one, followed by those of the new term.
    while server.appends:
        server.write(1)
        server.read()
        server.apply()
    server.settle()
    assert [entry.data for entry in server.applied] == [b"", b"new", b"new"]
    assert server.log[1:] == list(new)


def test_a_write_confirmed_in_a_later_term_does_not_make_its_entries_stable() -> None:
    # Meanwhile, the entry may have been replaced twice. The second replacement looks the same but
    # is not written yet. The write of the later term confirms the current entry.
    events: list[EventKind] = []
    server = Server(2, slow_storage=True, tracer=lambda kind, _: events.append(kind))
    server.step(AppendEntries(sender=1, to=2, term=1, entries=(Entry(1, 1),)))
    server.read()
    server.step(Heartbeat(sender=3, to=2, term=2))
    server.read()
    server.write(1)
    assert server.core.raft.log.unstable.entries == [Entry(1, 1)]
    assert EventKind.STALE_APPEND_REPLY_IGNORED in events
    server.write(1)
    assert server.core.raft.log.unstable.entries == []


def test_entries_can_be_applied_more_slowly_than_they_are_written() -> None:
    server = leader(max_committed_bytes_per_ready=1)
    for number in range(20):
        server.core.propose(b"%d" % number)
    for append in appends_to(2, server.read()):
        server.step(accept(append))
    server.write()
    server.read()
    assert server.core.commit_index == 21
    assert sum(len(batch.entries) for batch in server.applies) == 1  # no more until it is applied
    server.settle()
    assert server.core.last_applied == 21
