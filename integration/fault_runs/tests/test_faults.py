"""A short run of scripts/faults, with mixed faults under mixed load. It must find no error."""

from pathlib import Path

import pytest

from integration.fault_runs.run import Order, run

SEED = 2467  # a leader is killed, paused and isolated in the first seconds


@pytest.mark.rocksdb
def test_mixed_faults_cause_no_lost_stale_or_repeated_operations(tmp_path: Path) -> None:
    order = Order(folder=tmp_path / "run", seconds=6, engine="rocksdb", seed=SEED, pause_s_max=1.5)
    report = run(order, print)
    assert not report.problems, report.as_text()
    assert report.rounds_judged == report.rounds > 0
    assert report.operations["put"].get("ok"), report.as_text()
