"""The time series that a node keeps for the last hour, for display in the dashboard.

The method `time_series` of the status socket returns {"uptime_s", "samples", "situations"}, with
each record as an array, the oldest first. All times are seconds since the start of the node, so the
machines' clocks need not be synchronized.
"""

from collections.abc import Sequence
from typing import NamedTuple

SPAN_S = 3600
STEP_S = 5  # the time between two samples


class Sample(NamedTuple):
    """The load of one node since its previous sample. Durations are means, or None if nothing was
    measured. Only a leader has `lag_entries`: the lag of its slowest follower that is reachable. A
    follower that was cut off, paused or behind has no `changes_per_s`, and a new leader counts
    them from its election."""

    uptime_s: float
    changes_per_s: float | None
    requests_per_s: float
    request_ms: float | None
    sync_ms: float | None
    lag_entries: int | None
    size_bytes: int


class ClusterState(NamedTuple):
    """The cluster as one node saw it, from `uptime_s` until the next record. `silent` contains the
    members from which the node expected messages but received none. `is_stalled` means that
    entries have waited for too long, as in the rule `stalled` of health/rules.py. `leader_id` is 0
    if the node receives no messages of a leader. `is_frozen` means that the node's own loop did not
    run. Release 0.3.0 does not record `learners`."""

    uptime_s: float
    term: int
    leader_id: int
    silent: Sequence[int]
    alarms: Sequence[int]
    is_stalled: bool
    voters: Sequence[int]
    is_frozen: bool = False
    learners: Sequence[int] = ()
