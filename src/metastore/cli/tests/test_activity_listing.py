"""How the tables of jobs and queues show a value."""

import pytest

from metastore.cli.activity.listing import brief


@pytest.mark.parametrize(
    ("reason", "shown"),
    [
        ("", ""),
        ("KeyError: 7\nTraceback", "KeyError: 7"),
        ("x" * 120, "x" * 120),
        ("x" * 121, "x" * 120 + "..."),
    ],
)
def test_a_reason_that_is_cut_says_so(reason, shown):
    assert brief(reason) == shown
