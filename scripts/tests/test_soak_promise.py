"""The soak test allows no more than docs/operations/limits.md promises."""

import re

import pytest
from benchmark.promise import DELETE_S_PER_MILLION_KEYS, LargeDeletes, Times
from environment import ROOT


def test_the_soak_test_has_the_numbers_of_the_page() -> None:
    page = (ROOT / "docs/operations/limits.md").read_text("utf-8")
    rows = re.findall(r"\| `(\w+)` \| (\d+) s per million keys \|", page)
    assert {engine: int(seconds) for engine, seconds in rows} == DELETE_S_PER_MILLION_KEYS


@pytest.mark.parametrize(
    ("sent_at", "replied_at", "may_wait", "judged_s"),
    [
        pytest.param(5, 9, True, 4, id="before the delete"),
        pytest.param(21, 25, True, 4, id="after the delete"),
        pytest.param(19, 23, True, 3, id="only the time during the delete is allowed"),
        pytest.param(10, 20, True, 7, id="the delete is slower than promised"),
        pytest.param(18, 20, False, 2, id="a renewal must not wait"),
    ],
)
def test_only_the_promised_wait_for_a_delete_is_allowed(
    sent_at: float, replied_at: float, may_wait: bool, judged_s: float
) -> None:
    deletes = LargeDeletes("rocksdb", 100_000)
    deletes.allowed_s = 3
    if replied_at > 10:
        deletes.begin(10)
        deletes.end(20)
    times = Times(deletes if may_wait else None)
    times.add(sent_at, replied_at)
    assert times.judged_s == judged_s
