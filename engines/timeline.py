"""Timelines. A restore or a recovery ends the store's current timeline and starts a new one.

The old timeline may have continued after the backup was taken, and the same backup may have been
restored before, so the backup cannot tell which revisions are already in use. The revision
therefore jumps to the current time in microseconds, which is higher than all of them because no
store creates a million revisions per second (docs/internals/membership.md#timelines).
"""

from typing import NamedTuple

from metastore.base.decoding import Unsigned
from metastore.transport.protocol import rules


class Timeline(NamedTuple):
    """The timeline that a state belongs to. The defaults describe a store that was never
    restored."""

    lineage: Unsigned = 0  # identifies the original cluster; restores and recoveries keep it
    began_us: Unsigned = 0  # when the timeline began, in microseconds since the Unix epoch
    is_pending: bool = False  # True after a restore, until NewTimeline is applied
    # True if the new timeline continues at the current revision, as after an `etcdutl` restore.
    # Otherwise the revision jumps ahead.
    keeps_revision: bool = False

    def begin(self, wall_ms: int, revision: int) -> tuple[Timeline, int]:
        """Returns the timeline that starts at this time, and its first revision."""
        now_us = min(wall_ms * 1000, rules.TIME_US_MAX)
        begun = Timeline(self.lineage, max(now_us, self.began_us + 1))
        if self.keeps_revision:
            return begun, revision
        return begun, now_us if now_us > revision else revision + rules.BLIND_JUMP
