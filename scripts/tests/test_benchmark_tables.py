"""The tables of the benchmarks mark no winner within the noise."""

import pytest
from benchmark.pages import tables
from benchmark.programs.rows import CRASH, PEERS, PUT


@pytest.mark.parametrize(
    ("row", "ours", "cells"),
    [
        (PUT, [150, 150, 150], ["**150**", "100"]),
        (CRASH, [150, 150, 150], ["150", "**100**"]),
        (PUT, [90, 150, 150], ["150", "100"]),
        (PUT, [105, 105, 105], ["105", "100"]),
    ],
)
def test_a_winner_leads_clearly_and_in_every_round(
    row: str, ours: list[float], cells: list[str]
) -> None:
    first, second = PEERS[:2]
    samples = {first.name: ours, second.name: [80.0, 100.0, 102.0]}
    assert tables._cells(row, samples, [[first], [second]]) == cells
