"""The state machines keep their promises under seeded schedules; see simulation.py."""

import pytest

from metastore.embedded.tests import simulation


@pytest.mark.parametrize(
    "seeds",
    [
        pytest.param(range(300), id="few"),
        pytest.param(range(300, 10_000), id="many", marks=pytest.mark.long),
    ],
)
def test_seeded_schedules(seeds: range) -> None:
    for seed in seeds:
        try:
            simulation.simulate(simulation.Folder(seed))
        except Exception as error:
            error.add_note(f"replay with: python -m {simulation.__name__} {seed}")
            raise
