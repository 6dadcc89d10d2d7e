"""A short run of scripts/faults, with mixed faults under mixed load. The run must find no error.

METASTORE_FAULTS_SECONDS=3600 selects the long form, and METASTORE_FAULTS_SEED=2 other faults. With
the seed of the short form, a leader is killed, paused and isolated in the first seconds.
"""

import os
from pathlib import Path

import pytest
from fault_runs.run import Order, run
from node_processes import BOTH_ENGINES

SECONDS = float(os.environ.get("METASTORE_FAULTS_SECONDS", "6"))
SEED = int(os.environ.get("METASTORE_FAULTS_SEED", "3459"))
SHORT_S = 30.0
PAUSE_S = 1.5  # at most, in a short run

pytestmark = [pytest.mark.timeout(400 + 3 * int(SECONDS)), BOTH_ENGINES]


def test_mixed_faults_cause_no_lost_stale_or_repeated_operations(
    tmp_path: Path, engine: str
) -> None:
    order = Order(
        folder=tmp_path / "run",
        seconds=SECONDS,
        engine=engine,
        seed=SEED,
        pause_s_max=PAUSE_S if SECONDS < SHORT_S else 10.0,
    )
    reported: list[str] = []
    report = run(order, reported.append)
    assert not report.problems, report.as_text()
    assert report.rounds_judged == report.rounds > 0
    assert report.operations["put"].get("success"), report.as_text()
