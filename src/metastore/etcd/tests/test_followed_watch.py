"""Watches that report new events without being asked: what they buffer, and what closes them."""

from typing import Any

import pytest

from metastore.client.connections.watch_state import CREDIT_FRAMES
from metastore.client.tests import scripted_watches
from metastore.client.tests.aio_running import eventually
from metastore.client.tests.fake_cluster import FakeCluster
from metastore.etcd import failures
from metastore.etcd.calls import ApiError, Caller, Status
from metastore.etcd.failures import WatchCompacted
from metastore.etcd.followed_watch import FollowedWatch
from metastore.etcd.node_client import NodeClient
from metastore.etcd.protocol.messages import rpc
from metastore.etcd.services.watch.watcher import BufferedBytes, Watcher, WatchSpec
from metastore.etcd.tests.scripted_client import READ, connected
from metastore.transport.protocol import envelope, schema
from metastore.transport.protocol.member_ops import ListMembers


class Follower:
    """Counts the notifications of one watch."""

    def __init__(self, node_client: NodeClient, key: bytes = b"k") -> None:
        self.news_count = 0
        self.watch: FollowedWatch = node_client.follow_watch(key, b"", 0, 0, self._on_update)

    def _on_update(self) -> None:
        self.news_count += 1

    @property
    def is_accepted(self) -> bool:
        return self.watch.is_accepted and self.news_count > 0


async def following(node_client: NodeClient, key: bytes = b"k") -> Follower:
    follower = Follower(node_client, key)
    await eventually(lambda: follower.is_accepted)
    return follower


def frames(cluster: Any, kind: type[Any]) -> list[Any]:
    return [frame for frame in cluster[1].watch_frames if isinstance(frame, kind)]


async def test_a_watch_without_a_reply_and_a_refused_watch_have_different_errors(
    cluster: FakeCluster, node_client: NodeClient
) -> None:
    """An error about too many watches is permanent. A node that does not answer may answer soon."""
    cluster[1].answers_watches = False
    watch = Follower(node_client).watch
    await eventually(lambda: bool(frames(cluster, envelope.WatchRequest)))
    assert (watch.stale_reason.code, watch.stale_reason.message) == (
        Status.UNAVAILABLE,
        failures.TIMED_OUT,
    )
    request_id = frames(cluster, envelope.WatchRequest)[0].request_id
    cluster[1].push(envelope.Canceled(request_id, 0, "reworded", is_full=True).encode())
    await eventually(lambda: watch.stale_reason.code is Status.RESOURCE_EXHAUSTED)
    assert watch.stale_reason.message == failures.TOO_MANY_WATCHES


async def test_a_watch_grants_new_credit_after_half_of_its_buffer_was_read(
    cluster: FakeCluster, node_client: NodeClient
) -> None:
    follower = await following(node_client)
    assert frames(cluster, envelope.WatchRequest)[0].credit == CREDIT_FRAMES
    for number in range(CREDIT_FRAMES):
        scripted_watches.send_events(cluster[1], 3 + number, scripted_watches.put(b"k", 3 + number))
    await eventually(lambda: len(follower.watch.waiting) == CREDIT_FRAMES)
    for _ in range(CREDIT_FRAMES // 2 - 1):
        follower.watch.pop()
    assert frames(cluster, envelope.Credit) == []
    follower.watch.pop()
    await eventually(lambda: bool(frames(cluster, envelope.Credit)))
    assert frames(cluster, envelope.Credit)[0].credit == CREDIT_FRAMES // 2


async def test_unread_batches_reduce_the_credit_after_a_reconnect(
    cluster: FakeCluster, node_client: NodeClient
) -> None:
    follower = await following(node_client)
    for number in range(5):
        scripted_watches.send_events(cluster[1], 3 + number, scripted_watches.put(b"k", 3 + number))
    await eventually(lambda: len(follower.watch.waiting) == 5)
    cluster[1].break_connections()
    await eventually(lambda: len(frames(cluster, envelope.WatchRequest)) == 2)
    again = frames(cluster, envelope.WatchRequest)[1]
    assert (again.start_revision, again.credit) == (8, CREDIT_FRAMES - 5)


async def test_the_error_of_a_watch_is_reported_after_its_buffered_events(
    cluster: FakeCluster, node_client: NodeClient
) -> None:
    follower = await following(node_client)
    scripted_watches.send_events(cluster[1], 3, scripted_watches.put(b"k", 3))
    request_id = frames(cluster, envelope.WatchRequest)[0].request_id
    cluster[1].push(envelope.Canceled(request_id, 9).encode())
    await eventually(lambda: follower.watch._error is not None)
    assert follower.watch.error is None
    follower.watch.pop()
    error: ApiError | None = follower.watch.error
    assert isinstance(error, WatchCompacted)
    assert error.compact_revision == 9


async def test_watches_that_were_closed_together_report_no_more_events(
    cluster: FakeCluster, node_client: NodeClient
) -> None:
    followers = [await following(node_client, b"%d" % number) for number in range(3)]
    node_client.close_watches([follower.watch for follower in followers[:2]])
    await eventually(lambda: len(frames(cluster, envelope.Cancel)) == 2)
    reported = [follower.news_count for follower in followers]
    for number, frame in enumerate(frames(cluster, envelope.WatchRequest)):
        data = envelope.encode_event_list([scripted_watches.put(b"%d" % number, 3)])
        cluster[1].push(envelope.Events(frame.request_id, 3, data).encode())
    await eventually(lambda: bool(followers[2].watch.waiting))
    assert [follower.news_count for follower in followers[:2]] == reported[:2]


async def test_a_progress_report_is_returned_once_and_only_if_it_was_requested(
    cluster: FakeCluster, node_client: NodeClient
) -> None:
    follower = await following(node_client)
    scripted_watches.send_events(cluster[1], 3)  # not requested
    scripted_watches.send_events(cluster[1], 4, scripted_watches.put(b"k", 4))
    await eventually(lambda: bool(follower.watch.waiting))
    node_client.ask_progress([follower.watch])
    await eventually(lambda: bool(frames(cluster, envelope.ProgressRequest)))
    scripted_watches.send_events(cluster[1], 5)
    scripted_watches.send_events(cluster[1], 6)
    scripted_watches.send_events(cluster[1], 7, scripted_watches.put(b"k", 7))
    await eventually(lambda: len(follower.watch.waiting) == 3)
    assert [batch.revision for batch in follower.watch.waiting] == [4, 5, 7]


async def test_watches_that_receive_the_same_events_share_one_decoded_copy(
    cluster: FakeCluster, node_client: NodeClient
) -> None:
    followers = [await following(node_client) for _ in range(2)]
    data = envelope.encode_event_list([scripted_watches.put(b"k", 3)])
    for frame in frames(cluster, envelope.WatchRequest):
        cluster[1].push(envelope.Events(frame.request_id, 3, data).encode())
    await eventually(lambda: all(follower.watch.waiting for follower in followers))
    first, second = [follower.watch.pop().events for follower in followers]
    assert first is second


async def test_closing_the_node_client_ends_its_watches_with_an_error(
    node_client: NodeClient,
) -> None:
    follower = await following(node_client)
    await node_client.close()
    assert follower.watch.error is not None
    with pytest.raises(ApiError, match=failures.STOPPED):
        Follower(node_client)
    node_client.ask_progress([follower.watch])  # has no effect
    node_client.close_watches([follower.watch])


async def test_a_watch_with_a_too_large_key_is_refused_without_being_sent(
    cluster: FakeCluster, node_client: NodeClient
) -> None:
    with pytest.raises(ApiError, match=failures.TOO_LARGE):
        Follower(node_client, bytes(2 << 20))
    await following(node_client)
    assert len(frames(cluster, envelope.WatchRequest)) == 1


async def test_the_node_client_stores_the_newest_revision_of_its_replies() -> None:
    async with connected(3, leader_id=3, node_id=3) as (_, node_client):
        caller = Caller()
        reported = await node_client.execute(caller, schema.put(b"k", b"v"))
        assert node_client.revision == reported.revision
        # This result has the leader id in place of a revision.
        await node_client.execute(caller, ListMembers())
        assert node_client.revision == reported.revision


async def test_a_watch_on_a_replacement_cluster_starts_at_the_revision_of_that_cluster(
    cluster: FakeCluster, node_client: NodeClient
) -> None:
    cluster.revision = 100
    await node_client.execute(Caller(), READ)
    assert node_client.revision == 100
    cluster.cluster_id += 1
    cluster.revision = 5
    cluster.sessions.clear()
    cluster[1].break_connections()
    wanted = WatchSpec.from_request(rpc.WatchCreateRequest(key=b"k"))
    watcher = Watcher(node_client, 0, wanted, BufferedBytes(), lambda _: None)
    await eventually(lambda: watcher.created_revision > 0)
    assert (watcher.created_revision, watcher.next_revision) == (5, 6)
    assert node_client.revision == 0  # no reply of the new cluster yet
    node_client.close_watches([watcher.node_watch] if watcher.node_watch else [])
