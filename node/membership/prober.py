"""Schedules the probes of split_brain_guard.py, and keeps the latest replies."""

from collections.abc import Mapping

from metastore.transport.protocol.member_ops import ProbeReply, Relation

PROBE_INTERVAL_MS = 500  # the time between two rounds of probes


class Prober:
    """Runs one round of probes at a time. Times are milliseconds since the start of the node."""

    def __init__(self, tick_ms: int) -> None:
        self._tick_ms = tick_ms
        self._uptime_ms = 0
        self._next_round_ms: int | None = 0  # None while a round is running
        self.round_began_ms = 0
        self._replies: Mapping[str, ProbeReply] | None = None  # None until a round has a result

    def on_tick(self) -> None:
        self._uptime_ms += self._tick_ms

    @property
    def is_due(self) -> bool:
        return self._next_round_ms is not None and self._uptime_ms >= self._next_round_ms

    def begin_round(self) -> None:
        self.round_began_ms = self._uptime_ms
        self._next_round_ms = None

    def end_round(self) -> None:
        self._next_round_ms = self._uptime_ms + PROBE_INTERVAL_MS

    def record(self, replies: Mapping[str, ProbeReply]) -> None:
        """Replaces the replies of the previous round."""
        self._replies = replies

    @property
    def has_probed(self) -> bool:
        """Whether a round has been recorded, even one to which nobody replied."""
        return self._replies is not None

    def replies(self, *relations: Relation) -> dict[str, ProbeReply]:
        """Returns the latest replies with one of these relations, by client address."""
        replies = self._replies or {}
        return {address: reply for address, reply in replies.items() if reply.relation in relations}
