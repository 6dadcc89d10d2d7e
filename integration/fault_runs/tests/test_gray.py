"""Gray faults really reach the nodes, never go missing silently, and leave a cluster available."""

import itertools
import os
import subprocess
import threading
import time
from pathlib import Path
from unittest.mock import Mock

import pytest

from integration.fault_runs.gray import GrayFault
from integration.fault_runs.nemesis import Nemesis
from integration.fault_runs.run import Order, run
from integration.fault_runs.schedule import Fault, storms
from integration.support.hardware.slow_syncs import NotSlowed, slow_syncs
from integration.support.node_processes import BOTH_ENGINES, NodeProcesses

pytestmark = pytest.mark.linux

SYNC_S = 0.3


@BOTH_ENGINES
def test_a_write_waits_for_the_slow_sync(tmp_path: Path, engine: str) -> None:
    nodes = NodeProcesses(tmp_path, 1, engine=engine)
    try:
        nodes.start()
        with nodes.client() as client:
            client.put("key", "before")
            with slow_syncs(nodes.pids[1], SYNC_S):
                sent_at = time.monotonic()
                client.put("key", "during")
                assert time.monotonic() - sent_at >= SYNC_S
            client.put("key", "after")
    finally:
        nodes.end()


def test_a_process_that_cannot_be_traced_or_never_syncs_is_an_error() -> None:
    with (
        subprocess.Popen(["cat"], stdin=subprocess.PIPE) as idle,
        pytest.raises(NotSlowed, match="began no sync"),
        slow_syncs(idle.pid, SYNC_S),
        # The kernel refuses a second tracer with the same error as an unprivileged one.
        pytest.raises(NotSlowed, match="permission to trace"),
        slow_syncs(idle.pid, SYNC_S),
    ):
        pass


def test_a_missing_strace_is_a_finding(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", "")
    monkeypatch.setattr(Nemesis, "wait_until_working", Mock())
    monkeypatch.setattr(GrayFault, "_take_sample", Mock())
    machines = Mock(node_ids=[1], pids={1: os.getpid()})
    nemesis = Nemesis(machines, Mock(), [], threading.Event(), Mock())
    nemesis._degrade(Fault("slow syncs", "all", delay_s=0, seconds=0, draw=0, sync_s=SYNC_S))
    (problem,) = nemesis.problems
    assert "apt install strace" in problem


@pytest.mark.long
@BOTH_ENGINES
@pytest.mark.parametrize(
    ("kind", "target", "sync_s"),
    [
        ("slow syncs", "leader", 15.0),
        ("slow syncs", "follower", 3.0),
        ("slow syncs", "all", 1.2),
        ("lost large packets", "leader", 0.0),
    ],
)
def test_the_cluster_stays_available_while_a_gray_fault_lasts(
    tmp_path: Path, engine: str, kind: str, target: str, sync_s: float
) -> None:
    def begins_with_the_fault(seed: int) -> bool:
        first = next(storms(seed)).faults[0]
        return (first.kind, first.target, first.sync_s) == (kind, target, sync_s)

    seed = next(filter(begins_with_the_fault, itertools.count(1)))
    report = run(Order(folder=tmp_path / "run", seconds=20, engine=engine, seed=seed), print)
    assert not report.problems, report.as_text()
    assert report.faults == {kind: 1}
