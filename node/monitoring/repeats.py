"""Limits how often an event that repeats is logged.

The first occurrence is logged at once. Later occurrences are counted and logged at most once per
minute. Each line shows the fields of the longest occurrence. health.py and the loop use this
module.
"""

from collections.abc import Callable
from dataclasses import field
from typing import Any

from metastore.base.quick_dataclass import quick_dataclass

PERIOD_S = 60.0


@quick_dataclass(slots=True)
class _Event:
    """The occurrences of one event since its last log line.

    `lost_s` is the total duration of the occurrences since the last line, in seconds.
    `lost_before_s` is the total between the two previous lines."""

    level: str
    logged_at: float
    lost_s: float
    lost_before_s: float = 0.0
    count: int = 0
    longest_s: float = 0.0
    fields: dict[str, Any] = field(default_factory=dict)


class Repeats:
    """Logs and counts events. The caller calls `note` for each occurrence and `on_tick` once per
    tick. `clock` returns seconds."""

    def __init__(self, logger: Any, clock: Callable[[], float]) -> None:
        self._log = logger
        self._clock = clock
        self._events: dict[tuple[str, int], _Event] = {}

    def note(
        self, event: str, *, node: int = 0, took_s: float = 0.0, level: str = "warning", **more: Any
    ) -> None:
        """Logs or counts one occurrence of `event`, which took `took_s` seconds. `node` is the id
        of the other node that the event is about, or 0. Events of different nodes are counted
        separately."""
        fields: dict[str, Any] = {"node": node} if node else {}
        if took_s:
            fields["took_s"] = round(took_s, 3)
        fields |= more
        record = self._events.get((event, node))
        if record is None:
            getattr(self._log, level)(event, **fields)
            self._events[event, node] = _Event(level, self._clock(), took_s)
            return
        record.lost_s += took_s
        record.count += 1
        if took_s >= record.longest_s or record.count == 1:
            record.fields, record.longest_s = fields, took_s

    def lost_s(self, event: str) -> float:
        """Returns the total duration in seconds of all occurrences within about one minute."""
        records = (record for key, record in self._events.items() if key[0] == event)
        return max((max(record.lost_s, record.lost_before_s) for record in records), default=0.0)

    def on_tick(self) -> None:
        """Logs the counted occurrences. Deletes events that have not occurred for a whole
        period."""
        now = self._clock()
        for key, event in list(self._events.items()):
            if now - event.logged_at < PERIOD_S:
                continue
            if not event.count:
                del self._events[key]
                continue
            getattr(self._log, event.level)(
                key[0], **event.fields, repeated=event.count, within_s=round(now - event.logged_at)
            )
            event.count, event.logged_at = 0, now
            event.lost_s, event.lost_before_s = 0.0, event.lost_s
