"""The log messages of a node about its own health and that of its cluster, with scripted facts."""

from types import SimpleNamespace
from typing import Any

import pytest

from metastore.health.findings import FREE_BYTES_URGENT
from metastore.node.monitoring.health import PERIOD_S, SLOW_SYNC, UNSENT_S_MIN, HealthMonitor
from metastore.node.raft.model import ConfigurationState, RaftRole
from metastore.node.services.capacity import Capacity
from metastore.node.storage.disk import SyncLatencies


class Lines(list[str]):
    """A logger that stores its lines."""

    def __getattr__(self, level: str) -> Any:
        def log(event: str, **fields: Any) -> None:
            shown = " ".join(f"{name}={value}" for name, value in fields.items())
            self.append(f"{level}: {event} {shown}")

        return log

    def take(self) -> list[str]:
        taken = self[:]
        self.clear()
        return taken


class Observed:
    """Node 1 of three voters. The test sets what the node observes. A tick is 0.1 s."""

    def __init__(self, *, has_leader: bool = True) -> None:
        self.now = 100.0
        self.silence: dict[int, int] = {}
        self.truncated_peers: list[int] = []
        self.without_address: list[int] = []
        self.core = SimpleNamespace(
            hears_leader=True,
            leader_id=1,
            term=3,
            role=RaftRole.LEADER,
            id=1,
            truncated_peers=lambda: self.truncated_peers,
        )
        if not has_leader:
            lose_leader(self)
        self.membership = SimpleNamespace(configuration=ConfigurationState(voters=(1, 2, 3)))
        self.store = SimpleNamespace(
            alarms=(), size_bytes=10, revision=9, compacted_revision=-1, repeated_changes=0
        )
        self.latencies = SyncLatencies(lambda: self.now)
        self.lines = Lines()
        self.health = HealthMonitor(
            self.core,  # type: ignore[arg-type]
            SimpleNamespace(  # type: ignore[arg-type]
                membership=self.membership,
                failure_detector=SimpleNamespace(
                    silence=lambda: self.silence, unheard_ticks=lambda n: self.silence.get(n, 0)
                ),
            ),
            self.store,  # type: ignore[arg-type]
            self.latencies,
            SimpleNamespace(  # type: ignore[arg-type]
                election_timeout_ticks=10, tick_ms=100, sync="always"
            ),
            lambda: self.now,
            self.lines,
            quota=SimpleNamespace(used_bytes=10, capacity=Capacity(5)),  # type: ignore[arg-type]
            without_address=lambda: self.without_address,
        )
        self.tick()
        self.lines.clear()

    def tick(self, seconds: float = 0.1) -> list[str]:
        self.now += seconds
        self.health.on_check()
        return self.lines.take()

    def sync(self, took_s: float) -> None:
        def run() -> None:
            self.now += took_s

        self.latencies.measure(run)


@pytest.fixture
def node() -> Observed:
    return Observed()


def lose_leader(node: Observed) -> None:
    node.core.hears_leader, node.core.leader_id, node.core.role = False, 0, RaftRole.FOLLOWER


def test_a_leader_logs_a_lost_follower_once_and_its_return(node: Observed) -> None:
    node.silence = {2: 10, 3: 0}
    assert node.tick() == []
    node.silence = {2: 11, 3: 0}
    assert node.tick() == ["warning: follower lost node=2 silent_s=1.1 threshold_s=1.0"]
    assert node.tick(5.0) == []
    assert node.health.silent() == {2: pytest.approx(6.1)}
    node.silence = {2: 0, 3: 0}
    assert node.health.silent() == {}  # the status must not wait for the next tick
    assert node.tick() == ["info: follower returned node=2 silent_s=6.2"]
    assert node.health.silent() == {}


@pytest.mark.parametrize(
    ("steps", "has_seen"),
    [
        ("lose", True),
        ("pause lose", False),
        ("lose_unnoticed_pause", False),
        ("pause wait lose", True),
        ("lose wait pause", True),
    ],
)
def test_a_node_does_not_know_when_it_lost_its_leader_if_it_was_paused_then(
    node: Observed, steps: str, has_seen: bool
) -> None:
    for step in steps.split():
        node.now += {"lose": 0.1, "wait": 5.0}.get(step, 60.0)
        if step.startswith("lose"):
            lose_leader(node)
            node.health.look_at_leader()
        if step.endswith("pause"):
            node.health.on_late(60.0, 0.0)
    assert node.health.saw_leader_loss is has_seen


@pytest.mark.parametrize(
    ("leader_id", "silence", "was_paused", "unnoticed_s"),
    [
        (1, {2: 15, 3: 600}, False, 1.5),
        (1, {2: 0, 3: 600}, False, 0.0),  # a transfer
        (2, {2: 10, 3: 600}, False, 1.0),
        (2, {2: 10}, True, 0.0),
    ],
)
def test_an_outage_begins_with_the_last_message_of_the_leader_or_of_its_majority(
    node: Observed, leader_id: int, silence: dict[int, int], was_paused: bool, unnoticed_s: float
) -> None:
    node.core.leader_id = leader_id
    node.tick()
    if was_paused:
        node.health.on_late(60.0, 0.0)
    node.silence = silence
    lose_leader(node)
    node.health.look_at_leader()
    node.now += 2
    assert node.health.leaderless_s() == pytest.approx(2)
    assert node.health.outage_s() == pytest.approx(2 + unnoticed_s)


def test_a_running_election_is_not_logged_as_a_lost_quorum(node: Observed) -> None:
    lose_leader(node)
    node.silence = {2: 29, 3: 29}  # voters send messages only when they start an election
    assert node.tick(2.9) == []
    node.core.hears_leader, node.core.leader_id, node.core.term = True, 2, 4
    assert node.tick() == ["info: new leader leader=2 term=4 previous=1 leaderless_s=0.1"]


def test_a_lost_quorum_is_logged_again_only_when_other_voters_are_missing(node: Observed) -> None:
    node.membership.configuration = ConfigurationState(voters=(1, 2, 3, 4))
    lose_leader(node)
    for missing, leaderless_s in (([2, 3], 0.0), ([2, 3, 4], 10.1)):
        node.silence = {voter: 31 if voter in missing else 0 for voter in (2, 3, 4)}
        lost = f"error: quorum lost {missing=} voters=[1, 2, 3, 4] {leaderless_s=}"
        assert node.tick() == [lost]
        assert [node.tick() for _ in range(100)] == [[]] * 100


def test_a_new_node_without_a_quorum_logs_that_it_waits_for_one() -> None:
    node = Observed(has_leader=False)
    node.silence = {2: 31, 3: 31}
    (line,) = node.tick()
    assert line.startswith("warning: waiting for a quorum missing=[2, 3]")


def test_an_election_without_a_result_is_logged_once_even_if_no_voter_is_missing(
    node: Observed,
) -> None:
    lose_leader(node)
    node.silence = {2: 3, 3: 3}
    assert node.tick() == []
    assert node.tick(4.8) == []
    (line,) = node.tick(0.4)
    assert line.startswith("warning: no leader elected leaderless_s=5.2 threshold_s=5.0 missing=[]")
    assert node.tick(60.0) == []


def test_alarms_of_the_store_are_logged_with_its_size_and_quota(node: Observed) -> None:
    node.store.alarms = (1,)
    assert node.tick() == ["error: alarm raised alarm=NOSPACE used_bytes=10 quota_bytes=5"]
    assert node.tick() == []
    node.store.alarms = (99,)  # from a later release
    raised, cleared = node.tick()
    assert (raised.split()[:4], cleared.split()[:4]) == (
        ["error:", "alarm", "raised", "alarm=99"],
        ["info:", "alarm", "cleared", "alarm=NOSPACE"],
    )


def test_slow_syncs_are_logged_immediately_and_then_once_a_minute_with_their_count(
    node: Observed,
) -> None:
    node.sync(0.9)
    assert node.tick() == []
    node.sync(1.5)
    assert node.tick() == ["warning: slow sync took_s=1.5 threshold_s=1.0"]
    for took_s in (1.1, 2.5, 1.2):
        node.sync(took_s)
        assert node.tick() == []
    assert node.health.rate_limited_log.lost_s(SLOW_SYNC) == pytest.approx(6.3)
    (line,) = node.tick(PERIOD_S)
    assert line.startswith("warning: slow sync took_s=2.5 threshold_s=1.0 repeated=3 within_s=")
    assert node.tick(PERIOD_S) == []
    assert node.health.rate_limited_log.lost_s(SLOW_SYNC) == 0


def test_a_sync_that_does_not_end_is_logged_while_it_runs(node: Observed) -> None:
    seen: list[str] = []

    def hang() -> None:
        seen.extend(node.tick(4.9))
        seen.extend(node.tick(0.2))
        seen.extend(node.tick(30.0))

    node.latencies.measure(hang)
    assert seen == [
        "error: sync stalled running_s=5.1 threshold_s=5.0",
    ]


def test_a_failed_snapshot_is_reported_as_a_problem_until_a_later_one_is_saved(
    node: Observed,
) -> None:
    node.health.on_snapshot(OSError("no room"))
    node.health.on_snapshot(OSError("no room"))
    assert node.lines.take() == ["error: snapshot failed error=no room"]
    assert node.health.snapshot_error == "no room"
    node.health.on_snapshot(None)
    assert not node.health.snapshot_error


def test_a_node_is_reported_if_snapshots_to_it_fail_repeatedly(
    node: Observed,
) -> None:
    for _ in range(2):
        node.health.on_sent(3, "no progress at byte 0 of 9")
        first, *_ = node.lines.take() or [""]
    assert first == ""  # the second failure is only counted
    assert list(node.health.unsent()) == []  # a new member may still be starting
    node.tick(UNSENT_S_MIN)
    assert list(node.health.unsent()) == [(3, "no progress at byte 0 of 9")]
    node.silence = {3: 11}  # it may not run, which is reported already
    node.tick()
    assert list(node.health.unsent()) == []
    node.silence = {3: 0}
    node.tick()
    assert len(list(node.health.unsent())) == 1
    node.health.on_sent(3, "")
    node.health.on_sent(3, "declined: another snapshot is being prepared")
    assert list(node.health.unsent()) == []


def test_a_sync_during_a_pause_of_the_process_is_not_logged_as_a_slow_sync(node: Observed) -> None:
    node.health.on_late(0.9, 0.0)  # less than an election timeout
    assert node.tick() == []
    node.sync(12.0)
    node.health.on_late(12.0, 0.01)
    assert node.tick() == ["warning: node stalled took_s=12.0 busy_s=0.01 threshold_s=1.0"]
    node.sync(12.0)
    node.health.on_late(12.0, 12.0)  # the loop itself waited
    assert node.tick() == ["warning: slow sync took_s=12.0 threshold_s=1.0"]


def test_an_operation_that_changes_a_key_twice_is_logged_once(node: Observed) -> None:
    node.store.repeated_changes = 1
    (line,) = node.tick()
    assert line.startswith("error: operation changed a key twice total=1")
    node.now += PERIOD_S
    assert node.tick() == []


def test_a_peer_without_its_acknowledged_entries_is_logged_once_and_reported(
    node: Observed,
) -> None:
    node.truncated_peers = [3]
    assert node.tick() == ["error: acknowledged entries lost node=3"]
    assert node.tick() == []
    assert node.health.truncated_peers == {3}
    node.truncated_peers = []
    node.tick()
    assert not node.health.truncated_peers


def test_missing_voters_without_a_known_address_are_logged(node: Observed) -> None:
    node.without_address = [2]
    lose_leader(node)
    node.silence = {2: 99, 3: 99}
    assert "without_address=[2]" in node.tick()[-1]


def test_a_disk_that_fills_up_is_logged_once(node: Observed) -> None:
    node.health.free_bytes = FREE_BYTES_URGENT
    assert node.tick() == []
    node.health.free_bytes -= 1
    (line,) = node.tick()
    assert line.startswith("warning: disk nearly full free_bytes=")
    assert node.tick() == []
