"""The checks of the recipes find lost and doubled jobs."""

import pytest
from fault_runs.clients.recipe_users import ADDED, DONE, DOUBTFUL, check_jobs

ONE = [ADDED, "a/1"]


@pytest.mark.parametrize(
    ("lines", "left", "problem"),
    [
        ([ONE, [DONE, "a/1"]], [], ""),
        ([ONE, [DOUBTFUL, "a/1"], [DONE, "a/1"]], [], ""),
        ([ONE, [DOUBTFUL, "a/1"]], ["a/1"], ""),
        ([ONE], ["a/1"], ""),
        ([ONE], [], "is lost"),
        ([ONE, [DONE, "a/1"], [DONE, "a/1"]], [], "was done twice"),
        ([ONE, [DONE, "a/1"]], ["a/1"], "although it is done"),
    ],
)
def test_jobs_are_done_once_unless_their_worker_was_in_doubt(
    lines: list[list[str]], left: list[str], problem: str
) -> None:
    found = check_jobs(lines, left)
    assert bool(found) == bool(problem)
    assert all(problem in one for one in found)
