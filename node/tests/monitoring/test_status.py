"""The status board. The method `raft_status` returns six fields, `status` returns all details."""

import threading
import time
from collections import deque
from typing import Any

import msgpack
import pytest

from metastore.engines.contract import RaftNode, RaftStatus
from metastore.health.statuses import Symptoms
from metastore.node.monitoring.status_board import (
    LATENCIES_KEPT,
    Details,
    PeerStatus,
    StatusBoard,
    SyncLatencies,
    SyncLatency,
)
from metastore.node.settings.schema import Settings
from metastore.node.storage.identity import Identity
from metastore.transport.protocol.member_ops import MemberInfo
from metastore.transport.status_socket import UnknownMethod

LEADING = RaftStatus(1, 4, 1, "leader", 17, 18)
PEER = PeerStatus(2, 16, 18, "StateReplicate", True, lag_entries=2)
DETAILS = Details(
    voters=(1, 2),
    learners=(3,),
    progress=(PEER,),
    first_index=5,
    last_index=18,
    snapshot_index=4,
    log_bytes=1000,
    key_count=7,
    revision=9,
    compacted_revision=3,
    size_bytes=800,
    used_bytes=700,
    lease_count=2,
    watch_count=5,
    engine_limits=("no promise",),
    secrets=("s1", "s2"),
    sync_latency=SyncLatency(1, 2.0, 2.0, 2.0),
    symptoms=Symptoms(paused_s=1.5),
    counters={"peers.dropped": 2},
)


def started(incarnation: int) -> Identity:
    return Identity(7, 1, "memory", incarnation=incarnation, directory_id=99)


class Clock:
    now_s = 100.0

    def __call__(self) -> float:
        return self.now_s


def test_the_raft_status_is_exactly_the_six_fields(settings: Settings) -> None:
    board = StatusBoard(settings, started(3))
    board.publish(LEADING)
    assert board.answer("raft_status") == {
        "node_id": 1,
        "term": 4,
        "leader_id": 1,
        "state": "leader",
        "applied": 17,
        "commit": 18,
    }


def test_the_initial_status_is_that_of_a_follower_without_a_leader(settings: Settings) -> None:
    assert StatusBoard(settings, started(1)).status() == RaftStatus(1, 0, 0, "follower", 0, 0)


def test_a_node_is_not_ready_before_its_loop_runs(settings: Settings) -> None:
    """`metastore ready` can ask while the node still opens its data."""
    board = StatusBoard(settings, started(1))
    assert board.answer("status")["waits_for"] == "the end of its start"


def test_the_status_board_implements_the_raft_node_interface_of_the_stores(
    settings: Settings,
) -> None:
    board = StatusBoard(settings, started(1))
    board.publish(LEADING)
    assert isinstance(board, RaftNode)
    assert (board.status(), board.term(), board.leader(), board.state()) == (
        LEADING,
        4,
        1,
        "leader",
    )


def test_the_full_status_contains_the_identity_and_the_uptime_of_the_node(
    settings: Settings,
) -> None:
    clock = Clock()
    board = StatusBoard(settings, started(3), clock)
    clock.now_s += 12.5
    board.show_members([MemberInfo(1, "voter", "member", *"pcts", 99, 0)])
    answer = board.answer("status")
    assert answer["engine"] == "memory"
    assert answer["durability"] == "always"
    assert answer["cluster_id"] == settings.cluster_id
    assert answer["incarnation"] == 3
    assert answer["uptime_s"] == 12.5
    assert answer["directory_id"] == 99
    assert answer["members"][0]["client"] == "c"
    assert answer["version"]


def test_the_full_status_shows_for_how_long_the_node_has_done_nothing(settings: Settings) -> None:
    clock = Clock()
    board = StatusBoard(settings, started(1), clock)
    clock.now_s += 20.0
    board.publish(LEADING, DETAILS)
    clock.now_s += 12.5
    board.publish(LEADING)
    assert board.answer("status")["age_s"] == 12.5


@pytest.fixture
def full(settings: Settings) -> dict[str, Any]:
    board = StatusBoard(settings, started(1))
    board.publish(LEADING, DETAILS)
    return board.answer("status")


def test_the_full_status_contains_the_raft_status_and_the_details_of_the_node(
    full: dict[str, Any],
) -> None:
    assert LEADING.as_dict().items() <= full.items()
    assert full["configuration"] == {"voters": [1, 2], "voters_outgoing": [], "learners": [3]}
    assert full["progress"] == [PEER.as_dict()]
    assert full["engine_limits"] == ["no promise"]
    assert full["secrets"] == ["s1", "s2"]
    assert full["sync_latency_ms"] == {"count": 1, "p50": 2.0, "p99": 2.0, "max": 2.0}
    assert full["symptoms"] == {"paused_s": 1.5}
    assert full["counters"] == {"peers.dropped": 2}


def test_the_full_status_contains_the_sizes_and_positions_of_the_log_and_the_store(
    full: dict[str, Any], settings: Settings
) -> None:
    assert full["log"] == {
        "first_index": 5,
        "last_index": 18,
        "snapshot_index": 4,
        "bytes": 1000,
    }
    assert full["store"] == {
        "key_count": 7,
        "revision": 9,
        "compacted_revision": 3,
        "size_bytes": 800,
        "used_bytes": 700,
        "quota_bytes": settings.quota_bytes,
        "leases": 2,
        "watches": 5,
    }


def test_every_reply_of_the_status_board_can_be_encoded_as_msgpack(settings: Settings) -> None:
    board = StatusBoard(settings, started(1))
    board.publish(LEADING, Details(progress=(PeerStatus(2, 1, 2, "StateProbe", False),)))
    for method in ("raft_status", "status"):
        answer = board.answer(method)
        assert msgpack.unpackb(msgpack.packb(answer)) == answer


def test_the_details_are_kept_when_only_the_raft_status_is_published(settings: Settings) -> None:
    board = StatusBoard(settings, started(1))
    board.publish(LEADING, Details(revision=9))
    board.publish(RaftStatus(1, 5, 0, "follower", 18, 18))
    answer = board.answer("status")
    assert (answer["term"], answer["store"]["revision"]) == (5, 9)


def test_an_unknown_method_gets_an_error_that_repeats_little_of_it(settings: Settings) -> None:
    with pytest.raises(UnknownMethod, match="raft_status, status and history") as caught:
        StatusBoard(settings, started(1)).answer("x" * 10_000)
    assert len(str(caught.value)) < 200


def test_percentiles_are_by_nearest_rank_in_milliseconds() -> None:
    samples = deque(n / 1000 for n in range(1, 201))
    assert SyncLatency.of([1000 * s for s in samples]) == SyncLatency(200, 100.0, 198.0, 200.0)
    assert SyncLatency.of([5.0]) == SyncLatency(1, 5.0, 5.0, 5.0)
    assert SyncLatency.of([]) == SyncLatency(0, 0.0, 0.0, 0.0)


def test_only_the_newest_sync_times_are_kept() -> None:
    latencies = SyncLatencies()
    latencies.add(9.0)
    for _ in range(LATENCIES_KEPT):
        latencies.add(0.001)
    assert latencies.summary() == SyncLatency(LATENCIES_KEPT, 1.0, 1.0, 1.0)


def test_a_status_request_waits_for_details_that_are_newer_than_itself(
    settings: Settings,
) -> None:
    now = [100.0]
    board = StatusBoard(settings, started(1), lambda: now[0])
    raft = RaftStatus(1, 1, 1, "leader", 1, 1)
    board.publish(raft, Details(key_count=1))
    assert board.fresh_answer("status")["store"]["key_count"] == 1
    now[0] += 0.5

    def publish_when_read() -> None:
        while not board.was_read:
            time.sleep(0.001)
        board.publish(raft, Details(key_count=2))

    board.was_read = False
    loop = threading.Thread(target=publish_when_read)
    loop.start()
    assert board.fresh_answer("status")["store"]["key_count"] == 2
    loop.join()
    now[0] += 0.5
    assert board.fresh_answer("status")["store"]["key_count"] == 2  # the loop hangs
