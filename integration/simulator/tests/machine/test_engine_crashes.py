"""Both engines on a disk that is killed, loses power, fails and fills up, by seeds (A3, A5, A13).

    METASTORE_CRASH_SEEDS=5000 pytest integration/simulator/tests/machine/test_engine_crashes.py

plays more; the message of a failure names the seed, which METASTORE_CRASH_SEED=N plays alone.
"""

import os
from collections.abc import Sequence
from typing import Any

import pytest

from integration.simulator.machine.files import SimulatedFiles
from integration.simulator.machine.rocks import SimulatedBinding
from integration.simulator.tests.engine_restarts import first_problem
from metastore.engines.memory.wal import WriteAheadLog
from metastore.engines.rocksdb.binding import Write

ENGINES = ["memory", "rocksdb"]
ALONE = os.environ.get("METASTORE_CRASH_SEED")
COUNT = int(os.environ.get("METASTORE_CRASH_SEEDS", "60"))
SEEDS = range(int(ALONE), int(ALONE) + 1) if ALONE else range(COUNT)
TWIN_SEEDS = range(60)


@pytest.mark.long
@pytest.mark.parametrize("engine", ENGINES)
def test_crashes_and_disk_faults_cause_no_lost_durable_data_and_no_repeated_entries(
    engine: str,
) -> None:
    assert not first_problem(engine, SEEDS)


@pytest.mark.parametrize("engine", ENGINES)
def test_twin_a_disk_that_ignores_syncs_loses_durable_data(engine: str) -> None:
    assert first_problem(engine, TWIN_SEEDS, prepare=lambda machine: machine.disk.lie())


@pytest.mark.parametrize("engine", ENGINES)
def test_twin_a_log_without_syncs_loses_durable_entries(
    engine: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    kind = SimulatedBinding if engine == "rocksdb" else WriteAheadLog
    monkeypatch.setattr(kind, "sync", lambda self: None)
    assert "is not in the log" in first_problem(engine, TWIN_SEEDS)


def test_twin_missing_directory_syncs_are_detected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(SimulatedFiles, "sync_directory", lambda self, directory: None)
    assert first_problem("memory", TWIN_SEEDS)


def test_twin_an_applied_index_that_is_not_written_together_with_its_data_is_detected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    whole = SimulatedBinding.write

    def torn(self: Any, batch: Sequence[Write], *, wal: bool = True) -> None:
        data = [write for write in batch if write[0] != "meta"]
        whole(self, data, wal=wal)
        whole(self, [write for write in batch if write[0] == "meta"], wal=wal)

    monkeypatch.setattr(SimulatedBinding, "write", torn)
    assert first_problem("rocksdb", TWIN_SEEDS)
