"""The gate that compares the speed with an earlier commit."""

from importlib import import_module

import pytest

from integration import ROOT


@pytest.mark.parametrize(("later_speed", "failed_count"), [(0.7, 1), (1.0, 0)])
def test_a_row_that_seems_slower_is_judged_by_more_rounds(monkeypatch, later_speed, failed_count):
    monkeypatch.syspath_prepend(ROOT / "scripts")
    report = import_module("benchmark.report")

    def speeds(only, rounds):
        rows = {"slow": later_speed} if only else {"slow": 0.7, "fine": 1.0}
        return {
            name: {"memory": [speed] * rounds, "earlier memory": [1.0] * rounds}
            for name, speed in rows.items()
        }

    found = report._confirmed(speeds, "", 3)
    assert len(report.slower_rows(found)) == failed_count
    assert [len(row["memory"]) for row in found.values()] == [3 + report.MORE_ROUNDS, 3]
