"""A node continues its work in the cluster between the slices of a delete."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from metastore.base.decoding import unpack
from metastore.node.raft.messages import AppendEntriesReply, Heartbeat, HeartbeatReply
from metastore.node.raft.model import RaftRole
from metastore.node.runtime.loop import NodeLoop
from metastore.node.storage.snapshot_reports import Saved, SnapshotReceived
from metastore.node.tests.driven_node import ELECTION_TICKS, Runtime, ask, get, put, results
from metastore.node.tests.leader_messages import append, normal
from metastore.transport.protocol import schema
from metastore.transport.protocol.auth_ops import (
    AuthEnable,
    CredentialsGet,
    TokenAdd,
    TokenHeader,
    TokenRevoke,
    UserAdd,
    UserGrant,
    UserHeader,
)
from metastore.transport.protocol.envelope import ReadLevel, WatchFlag, WatchRequest
from metastore.transport.protocol.operations import (
    LeaseExpire,
    LeaseGrant,
    LeaseKeepAlive,
    LeaseResume,
    LeaseRevoke,
    LeaseStamp,
)
from metastore.transport.protocol.results import Code

KEYS = 3 * ELECTION_TICKS
FILL = schema.encode_request([schema.put(b"k%d" % number, b"") for number in range(KEYS)])
DELETE = schema.encode_request([schema.delete_range(b"k", b"l")])
GRANT = schema.encode_request([LeaseGrant(7, 10)])


def keep_alive(lease: int) -> bytes:
    return schema.encode_request([LeaseKeepAlive(lease)])


def one_key_per_turn(node: Runtime) -> Runtime:
    node.effects.slice_keys, node.effects.applying_s_per_turn = 1, 0.0
    return node


@pytest.fixture
def deleting(leader: Runtime) -> Runtime:
    """A leader with the lease 7 that has deleted the first key for request 1."""
    node = one_key_per_turn(leader)
    ask(node, 0, GRANT)
    ask(node, 0, FILL)
    node.settle()
    node.acknowledge()
    node.answers()
    ask(node, 1, DELETE)
    node.settle()
    last, term = node.core.last_index, node.core.term
    node.core.step(AppendEntriesReply(sender=2, to=1, term=term, index=last))
    node.effects.carry_out_some()
    return node


def test_a_leader_sends_heartbeats_during_a_delete_and_replies_at_its_end(
    deleting: Runtime,
) -> None:
    node, heartbeats = deleting, 0
    assert node.store.is_applying
    while node.store.is_applying:
        heartbeats += 1
        assert node.answers() == []
        node.core.tick()
        node.effects.carry_out_some()
        assert Heartbeat in map(type, node.sent())
        node.core.step(HeartbeatReply(sender=2, to=1, term=node.core.term))
    assert (results(node), node.store.key_count, node.core.role) == ([1], 0, RaftRole.LEADER)
    assert heartbeats >= KEYS, "the leader must send heartbeats throughout the delete"


def test_a_follower_replies_to_heartbeats_during_a_delete(
    make_runtime: Callable[..., Runtime],
) -> None:
    node = one_key_per_turn(make_runtime((1, 2, 3)))
    node.step(append([normal(2, FILL), normal(3, DELETE)], commit=2))
    node.settle()
    node.sent()
    for _ in range(KEYS + 1):
        assert node.store.key_count == KEYS
        node.core.tick()
        node.core.step(Heartbeat(sender=2, to=1, term=2, commit_index=3))
        node.effects.carry_out_some()
        assert list(map(type, node.sent())) == [HeartbeatReply]
    assert (node.store.key_count, node.core.term) == (0, 2)


def test_reads_and_backups_wait_for_the_end_of_a_delete(deleting: Runtime) -> None:
    node = deleting
    ask(node, 2, get(), ReadLevel.LOCAL)
    ask(node, 3, put(1))
    node.reads.serve()
    assert (node.snapshot_saver.save_now(), node.answers()) == (None, [])
    node.turn()
    assert results(node) == [1, 2]
    assert node.inbox.get(timeout=30) == Saved(None)
    assert node.store.latest_snapshot() == node.store.applied


def test_reads_get_a_turn_between_two_entries_that_need_slices(
    make_runtime: Callable[..., Runtime],
) -> None:
    node = one_key_per_turn(make_runtime((1, 2, 3)))
    node.effects.applying_s_per_turn = 3_600
    node.step(append([normal(2, FILL), normal(3, DELETE), normal(4, FILL)], commit=4))
    node.effects.carry_out_some()
    node.effects.on_durable(node.disk.work(len(node.disk.jobs)))
    assert node.effects.carry_out_some()
    assert not node.store.is_applying
    assert 2 <= node.store.last_applied < 4


def commit(node: Runtime) -> None:
    """Commits the waiting writes, and applies one more slice."""
    node.writes.flush()
    node.barrier.flush()
    node.effects.carry_out_some()
    node.effects.on_durable(node.disk.work(len(node.disk.jobs)))
    last, term = node.core.last_index, node.core.term
    assert node.answers() == []
    node.core.step(AppendEntriesReply(sender=2, to=1, term=term, index=last))
    node.effects.carry_out_some()


def test_a_keep_alive_gets_one_reply_as_soon_as_it_is_committed(deleting: Runtime) -> None:
    node = deleting
    for request_id, request in enumerate([put(1), keep_alive(7), keep_alive(8)], 2):
        ask(node, request_id, request)
    commit(node)
    reply: Any
    [reply] = node.answers()
    assert (reply.request_id, unpack(reply.results)[0][2]) == (3, 10)
    node.turn()
    assert results(node) == [1, 2, 4]


@pytest.mark.parametrize("end", [LeaseRevoke, LeaseExpire, LeaseResume])
def test_a_keep_alive_waits_if_an_earlier_entry_can_end_its_lease(
    deleting: Runtime, end: type
) -> None:
    node = deleting
    if end is LeaseRevoke:
        node.core.propose(schema.encode_batch([schema.encode_request([LeaseRevoke(7)])]))
    elif end is LeaseResume:
        times = [LeaseStamp(1, 0, 0), LeaseResume(1, 60_000, 0, ())]
        node.core.propose(schema.encode_internal(node.core.term, times))
    else:
        expiry = LeaseExpire(7, node.store.lease_renewed_at(7))
        node.core.propose(schema.encode_internal(node.core.term, [expiry]))
    commit(node)
    ask(node, 2, keep_alive(7))
    commit(node)
    assert node.answers() == []
    node.turn()
    reply: Any = node.answers()[-1]
    assert (reply.request_id, unpack(reply.results)[0][2]) == (2, 0)


def test_only_the_keep_alive_of_a_token_that_will_be_allowed_gets_an_early_reply(
    leader: Runtime,
) -> None:
    node = one_key_per_turn(leader)
    owner, other = "a" * 40, "b" * 40
    added = [TokenAdd(key, key, ((2, b"k", b"l"),), ()) for key in (owner, other)]
    ask(node, 0, schema.encode_request(added))
    ask(node, 0, schema.encode_request([TokenHeader(owner), LeaseGrant(7, 10)]))
    ask(node, 0, FILL)
    node.settle()
    node.acknowledge()
    node.answers()
    ask(node, 1, DELETE)
    commit(node)
    renewal = LeaseKeepAlive(7)
    requests = [
        [TokenHeader(other), renewal],
        [TokenHeader(owner), renewal],
        [TokenRevoke(owner, 0)],
        [TokenHeader(owner), renewal],
    ]
    for request_id, operations in enumerate(requests, 2):
        ask(node, request_id, schema.encode_request(operations))
    commit(node)
    assert results(node) == [3]


def test_a_login_is_checked_without_waiting_for_a_delete(leader: Runtime) -> None:
    node = one_key_per_turn(leader)
    users = [TokenAdd("app", "a" * 40, ((2, b"a", b"b"),), ()), UserAdd("root", b"hash")]
    setup = [*users, UserGrant("root", "root"), AuthEnable(bytes(32))]
    ask(node, 0, schema.encode_request(setup))
    ask(node, 0, schema.encode_request([UserHeader("app", 99, 1), LeaseGrant(7, 10)]))
    ask(node, 0, FILL)
    node.settle()
    node.acknowledge()
    node.answers()
    ask(node, 1, DELETE)
    commit(node)
    app, lookup, renewal = UserHeader("app", 99, 1), CredentialsGet("app"), LeaseKeepAlive(7)
    ask(node, 2, schema.encode_request([lookup]), ReadLevel.LOCAL)
    assert results(node) == [2]
    requests = [
        [UserHeader("app", 0, 1), renewal],  # from a gateway with an outdated cache
        [app, schema.put(b"a", b"", lease=7)],
        [app, renewal],
        [schema.put(b"foreign", b"", lease=7)],
        [app, renewal],
    ]
    for request_id, operations in enumerate(requests, 4):
        ask(node, request_id, schema.encode_request(operations))
    commit(node)
    replies: Any = node.answers()
    codes = {one.request_id: unpack(one.results)[0][0] for one in replies}
    assert codes == {4: Code.INVALID_ARGUMENT, 6: 0}
    assert {one.log_index for one in replies} == {node.store.last_applied}


def test_a_reply_does_not_carry_the_index_of_a_later_delete(leader: Runtime) -> None:
    """The gateway's lookups of users would wait until that index is applied."""
    for request in (put(1), DELETE):
        ask(leader, 1, request)
        leader.settle()
    leader.acknowledge()
    replies: Any = leader.answers()
    assert [leader.core.commit_index - one.log_index for one in replies] == [1, 0]


def test_leases_lose_no_time_during_a_delete(deleting: Runtime) -> None:
    node: Any = deleting
    node.environment.now_s += 60
    node.turn()
    node.environment.now_s += 9
    assert node.services.leases.expired(9) == []
    node.environment.now_s += 1
    assert node.services.leases.expired(9) == [7]


def test_a_node_does_not_end_its_watches_because_a_delete_takes_long(deleting: Runtime) -> None:
    deleting.services.watches.on_frame(
        b"client", WatchRequest(1, b"a", b"", 0, WatchFlag.CURRENT, 1)
    )
    for _ in range(10 * ELECTION_TICKS):
        deleting.services.staleness.on_tick()
    assert deleting.services.watches.count == 1


@pytest.mark.parametrize("kind", ["saved", "received"])
def test_a_report_about_a_snapshot_does_not_finish_a_delete_in_one_step(
    deleting: Runtime, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, kind: str
) -> None:
    monkeypatch.setattr(deleting.snapshot_installer, "to_message", lambda received: object())
    report = Saved(None) if kind == "saved" else SnapshotReceived(2, {}, tmp_path)
    loop = NodeLoop(deleting)
    loop._on_item(report)
    assert (deleting.store.is_applying, loop._postponed) == (True, [report])
