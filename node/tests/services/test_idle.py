"""An idle node without other members sleeps for long, but is late for nothing."""

import select
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path

import pytest

from metastore.client import ops
from metastore.metrics.time_series import STEP_S
from metastore.node.monitoring import status_board
from metastore.node.runtime import status
from metastore.node.tests.sole_node import Bench
from metastore.transport.protocol.envelope import Canceled, WatchRequest
from metastore.transport.protocol.member_ops import Announcement, member_change


@pytest.fixture
def bench(tmp_path: Path) -> Iterator[Bench]:
    bench = Bench(tmp_path)
    bench.node.cluster.registrar.close()  # the bench sends it no replies
    bench.node.monitoring.readiness.on_registered()
    idle(bench, 1)
    yield bench
    bench.loop.end()


def idle(bench: Bench, seconds: float) -> int:
    """Runs the turns that the loop plans for this time, and returns their number."""
    end_s, turns = bench.environment.now_s + seconds, 0
    while bench.loop.next_turn_s <= end_s:
        bench.environment.now_s = bench.loop.next_turn_s + 0.0001
        bench.loop.turn()
        bench.settle()
        turns += 1
    bench.environment.now_s = max(end_s, bench.environment.now_s)
    return turns


def test_a_node_keeps_its_recent_past_and_no_more(
    request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(status, "SPAN_S", 60)
    bench = request.getfixturevalue("bench")
    idle(bench, 100)
    revision = bench.node.store.revision
    bench.do(*(ops.put(f"key{number}", "value") for number in range(50)))
    idle(bench, 20)
    time_series = bench.node.status_board.answer("time_series")
    samples = time_series["samples"]
    assert len(samples) == 60 // STEP_S
    assert samples[0].uptime_s == pytest.approx(time_series["uptime_s"] - 60, abs=2 * STEP_S)
    changes = sum(b.changes_per_s * (b.uptime_s - a.uptime_s) for a, b in pairwise(samples))
    assert round(changes) == bench.node.store.revision - revision == 50
    assert time_series["situations"][-1].leader_id == 1
    assert len(time_series["situations"]) < 5


def test_the_recent_past_shows_that_a_frozen_node_did_not_lead(bench: Bench) -> None:
    bench.environment.now_s += 33
    bench.loop.turn()
    idle(bench, 5)
    *_, frozen, thawed = bench.node.status_board.answer("time_series")["situations"]
    assert (frozen.leader_id, thawed.leader_id) == (0, 1)
    assert (frozen.is_frozen, thawed.is_frozen) == (True, False)
    assert thawed.uptime_s - frozen.uptime_s == pytest.approx(33, abs=2)


def test_an_idle_sole_node_has_few_turns_and_loses_no_tick(bench: Bench) -> None:
    bench.send(WatchRequest(3, b"k", b"", 0, 0, 100))
    ticks = bench.node.ticks.count
    assert idle(bench, 60) <= 40
    assert abs(bench.node.ticks.count - ticks - 600) <= 20
    assert not any(isinstance(frame, Canceled) for frame in bench.environment.replies)
    assert bench.node.monitoring.health.lag_s_max < 0.1


def test_a_lease_of_an_idle_sole_node_expires_on_time(bench: Bench) -> None:
    for ttl_s in (2, 3, 7):
        bench.do(ops.put("key", "v", ttl_s=ttl_s))
        idle(bench, ttl_s - 0.01)
        assert bench.keys() == [b"key"]
        idle(bench, 0.22)
        assert bench.keys() == []


def test_a_node_with_a_second_member_does_not_sleep(bench: Bench) -> None:
    addresses = [f"tcp://127.0.0.1:{port}" for port in (1, 2, 3, 4)]
    bench.do(member_change([Announcement(2, "learner", *addresses, 0, "")]))
    assert idle(bench, 5) >= 24


def test_a_request_for_the_status_ends_the_sleep(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    idle(bench, 5)
    bench.environment.now_s = bench.loop.next_turn_s - 0.5
    monkeypatch.setattr(status_board, "FRESH_WAIT_S", 0)
    assert bench.node.status_board.fresh_reply("status")["age_s"] > 1
    assert bench.node.inbox.fileno() in select.select([bench.node.inbox.fileno()], [], [], 0)[0]
    bench.loop.turn()
    assert bench.node.status_board.answer("status")["age_s"] == 0


def test_an_idle_sole_node_writes_only_while_its_status_is_requested(bench: Bench) -> None:
    core, store = bench.node.core, bench.node.store
    index, revision = core.last_index, store.revision
    idle(bench, 60)
    assert core.last_index == index
    bench.node.status_board.answer("status")
    assert idle(bench, 60) <= 45
    assert (store.last_applied, store.revision) == (index + 1, revision)
