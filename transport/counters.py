"""Counters per peer and reason. One thread changes a counter; other threads can read copies.

Only known node ids have counters of their own. All other senders are counted under the id 0, so
that hostile messages cannot make the tables grow.
"""

ANYBODY = 0  # the id for events that are not attributed to a known peer


class Counters:
    """Counts events per peer and reason."""

    __slots__ = ("_counts",)

    def __init__(self) -> None:
        self._counts: dict[tuple[int, str], int] = {}

    def count(self, peer: int, reason: str) -> None:
        key = (peer, reason)
        self._counts[key] = self._counts.get(key, 0) + 1

    def get(self, peer: int, reason: str) -> int:
        return self._counts.get((peer, reason), 0)

    def as_dict(self) -> dict[int, dict[str, int]]:
        """Returns a copy as {peer: {reason: count}}."""
        result: dict[int, dict[str, int]] = {}
        for (peer, reason), count in self._counts.copy().items():
            result.setdefault(peer, {})[reason] = count
        return result
