"""A follower is killed at each step of installing a snapshot (D5). In other tests, it or the leader
fails during the transfer (D6). The follower must recover without help, with either the old or the
new state.
"""

import os
import random
import signal
from collections.abc import Callable
from pathlib import Path

import pytest

from integration.support.lagging_followers import (
    all_hold_the_same,
    leave_behind,
    write_until_compacted_past,
)
from integration.support.node_processes import BOTH_ENGINES, NodeProcesses
from metastore import Client
from metastore.testing.waiting import eventually

OPTIONS = ("--snapshot-entries", "100", "--snapshot-trailing-entries", "10")
STEPS_TRIED = 10  # approximately, spread over all; METASTORE_ALL_STEPS=1 tries every step
STEPS_AFTER_RENAME = 8  # replaces the state, starts a new log, deletes old files
BIG_KEYS, BIG_BYTES = 8, 200_000  # several chunks

pytestmark = BOTH_ENGINES


@pytest.fixture
def compacting(make_cluster: Callable[..., NodeProcesses]) -> NodeProcesses:
    cluster = make_cluster(3, OPTIONS)
    cluster.start()
    cluster.leader()
    with cluster.client() as client:
        write_big_values(client)
    return cluster


def write_big_values(client: Client) -> None:
    rng = random.Random(1)  # random bytes, so that the file cannot be compressed
    for number in range(BIG_KEYS):
        client.put(f"big/{number}", rng.randbytes(BIG_BYTES))


def start_until_gone_or_level(cluster: NodeProcesses, follower: int) -> bool:
    """Starts the follower. Returns whether it was killed before it caught up with the other
    nodes."""
    cluster.start(follower)
    target = cluster.status(cluster.leader(among=cluster.others(follower)))["commit"]

    def outcome() -> list[bool]:
        if cluster.has_ended(follower):
            return [True]
        applied = cluster.status(follower).get("applied", 0)
        return [False] if applied >= target else []

    died = eventually("the follower has died or caught up", outcome)[0]
    if died:
        assert cluster.wait_until_gone(follower) == -signal.SIGKILL
    return died


def fall_behind(cluster: NodeProcesses, follower: int) -> None:
    """Writes until the other nodes have deleted the next log entry that the stopped follower
    needs."""
    others = cluster.others(follower)
    reached = cluster.status(cluster.leader(among=others))["commit"]
    write_until_compacted_past(cluster, reached, others)


@pytest.mark.long
def test_a_follower_killed_at_any_step_of_a_snapshot_installation_recovers(
    make_cluster: Callable[..., NodeProcesses], tmp_path: Path
) -> None:
    cluster = make_cluster(3, OPTIONS)
    cluster.start()
    follower = leave_behind(cluster)
    steps = tmp_path / "steps"
    cluster.faults[follower] = ["--from-install", "--steps", str(steps)]
    assert not start_until_gone_or_level(cluster, follower)
    cluster.kill(follower)
    names = steps.read_text().split()
    install = names[: names.index("rename") + STEPS_AFTER_RENAME]
    kills = 0
    every = 1 if os.environ.get("METASTORE_ALL_STEPS") else 1 + len(install) // STEPS_TRIED
    tried = range(1, len(install) + 1, every)
    for number in tried:
        fall_behind(cluster, follower)
        cluster.faults[follower] = ["--from-install", f"kill-before@any:{number}"]
        kills += start_until_gone_or_level(cluster, follower)
        if follower in cluster.pids:
            cluster.kill(follower)
        del cluster.faults[follower]
        assert not start_until_gone_or_level(cluster, follower), install[number - 1]
        all_hold_the_same(cluster)
        cluster.kill(follower)
    assert kills > len(tried) // 2


def pause_in_transfer(cluster: NodeProcesses) -> int:
    """Returns a follower that is paused with a part of a snapshot on its disk."""
    follower = leave_behind(cluster)
    cluster.faults[follower] = ["--from-install", "pause@chunk:3"]
    cluster.start(follower)
    eventually("the follower pauses in the transfer", lambda: cluster.is_paused(follower))
    del cluster.faults[follower]
    return follower


@pytest.mark.long
def test_a_follower_that_restarts_during_a_snapshot_transfer_gets_the_snapshot_again(
    compacting: NodeProcesses,
) -> None:
    follower = pause_in_transfer(compacting)
    compacting.kill(follower)
    compacting.start(follower)
    compacting.leader()
    all_hold_the_same(compacting)
    assert "snapshot received" in compacting.logs(follower, of_this_start=True)


@pytest.mark.long
def test_a_new_leader_takes_over_the_snapshot_transfer_of_a_killed_leader(
    compacting: NodeProcesses,
) -> None:
    follower = pause_in_transfer(compacting)
    first = compacting.leader(among=compacting.others(follower))
    compacting.kill(first)
    compacting.signal(signal.SIGCONT, follower)
    second = compacting.leader(among=compacting.others(first))
    assert second not in (first, follower)
    compacting.start(first)
    all_hold_the_same(compacting)
    assert "snapshot received" in compacting.logs(follower, of_this_start=True)
