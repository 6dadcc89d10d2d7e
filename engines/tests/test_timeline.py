"""The first revision of a new timeline."""

import pytest

from metastore.engines.timeline import Timeline
from metastore.transport.protocol.rules import BLIND_JUMP, TIME_US_MAX


@pytest.mark.parametrize(
    ("wall_ms", "keeps_revision", "first"),
    [
        (9, False, 9000),
        (9, True, 5000),
        (2, False, 5000 + BLIND_JUMP),
        (1 << 60, False, TIME_US_MAX),
    ],
    ids=["right clock", "snapshot of etcd", "clock behind", "clock far ahead"],
)
def test_a_new_timeline_never_goes_back(wall_ms: int, keeps_revision: bool, first: int) -> None:
    pending = Timeline(7, 4000, is_pending=True, keeps_revision=keeps_revision)
    begun, revision = pending.begin(wall_ms, 5000)
    assert (revision, begun.lineage, begun.is_pending) == (first, 7, False)
    assert begun.began_us > pending.began_us
