"""A full disk explains only the exit of a process that has just met it."""

import threading
from pathlib import Path
from unittest.mock import Mock

import pytest

from integration.fault_runs import nemesis as nemesis_module
from integration.fault_runs.nemesis import DISK_FULL, Nemesis


@pytest.mark.parametrize(
    ("moment", "is_finding"),
    [("while full", False), ("soon after", False), ("long after", True), ("after a restart", True)],
)
def test_an_exit_for_lack_of_space_needs_a_recent_full_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, moment: str, is_finding: bool
) -> None:
    machines = Mock(small=3, pids={3: 100}, disk=Mock(inside=tmp_path))
    machines.has_ended.return_value = True
    machines.wait_until_gone.return_value = DISK_FULL
    nemesis = Nemesis(machines, Mock(), [], threading.Event(), Mock())
    free_space = nemesis._fill(Mock(seconds=1.0, draw=0.0))
    if moment != "while full":
        free_space()
    if moment == "long after":
        monkeypatch.setattr(nemesis_module, "LATE_EXIT_S", 0.0)
    if moment == "after a restart":
        machines.pids[3] = 101
    nemesis._look()
    assert bool(nemesis.problems) == is_finding
