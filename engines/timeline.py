"""Which timeline a state belongs to. A restore or a recovery ends one timeline and begins the next.

The old timeline may have continued after the backup, and so may an earlier restore of the same
backup. The backup cannot know how far. Only the clock can, so the revision jumps to the time in
microseconds: no store makes a million revisions per second (docs/decisions/0030).
"""

from typing import NamedTuple

from metastore.base.decoding import Unsigned

TIME_US_MAX = (1 << 53) - (1 << 48)  # JSON and JavaScript keep numbers below 2^53 exact
BLIND_JUMP = 1_000_000  # if the clock is behind the revision, and thus of no use


class Timeline(NamedTuple):
    """The defaults describe a store that was never restored."""

    lineage: Unsigned = 0  # the origin of the first bootstrap, which all later timelines keep
    began_us: Unsigned = 0  # since 1970
    is_pending: bool = False  # restored, but no leader has proposed NewTimeline yet
    keeps_revision: bool = False  # as after `etcdutl snapshot restore`

    def begin(self, wall_ms: int, revision: int) -> tuple["Timeline", int]:
        """Returns the timeline that begins at this time, and its first revision."""
        now_us = min(wall_ms * 1000, TIME_US_MAX)
        begun = Timeline(self.lineage, max(now_us, self.began_us + 1))
        if self.keeps_revision:
            return begun, revision
        return begun, now_us if now_us > revision else revision + BLIND_JUMP
