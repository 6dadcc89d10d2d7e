"""Decides when an idle worker claims again, from its last claim and a watch of the places.

The reply to a claim contains the time of the leader, so the clock of the worker only measures
durations. A watch does not receive the bodies of the messages.
"""

import math

from metastore.client.queues.message import QueueRules
from metastore.client.recipes.backend import Backend
from metastore.client.results import ClaimResult
from metastore.client.watch import Feed, Revision
from metastore.transport.protocol.operations import prefix_end
from metastore.transport.protocol.queue_keys import READY, TAKEN, TIMED, parse_place

# All idle workers see a new message. One that has come too late for it waits a random time before
# its next claim, so that a message does not cost one request for each idle worker.
BACKOFFS_MS = (0, 20, 100, 500)
# While a message is delayed, the clock of the leader can jump, or another node can become leader.
CLOCK_CHECK_S = 60.0
REPLY_S_MAX = 1.0  # a later reply can be the stored one of a repeated request, with an old time


class Outlook:
    """What one worker knows about the free messages of one queue. Times are those of `now()`."""

    def __init__(self, backend: Backend, rules: QueueRules) -> None:
        self.rules = rules
        self.feed: Feed | None = None
        self.backend = backend
        self._revision = 0  # of the last claim
        self._offset_s = 0.0  # from the clock of the leader to that of the worker
        self._check_at = -math.inf  # when to claim in any case
        self._due_at = math.inf  # of the next delayed message
        self._free: set[bytes] = set()  # places that have become free since the claim
        self._free_at = math.inf
        self._misses = 0
        self._backoff_s = 0.0

    @property
    def claim_at(self) -> float:
        """The time of the next claim, unless the watch reports a change before."""
        return min(self._check_at, min(self._due_at, self._free_at) + self._backoff_s)

    def on_claim(self, claimed: ClaimResult, sent_at: float) -> None:
        now, due_ms = self.backend.now(), claimed.due_ms
        if claimed.messages:
            self._misses = 0
        elif min(self._due_at, self._free_at) <= sent_at:
            self._misses = min(self._misses + 1, len(BACKOFFS_MS) - 1)
        limit_ms = BACKOFFS_MS[self._misses]
        self._backoff_s = self.backend.keeper.environment.randbelow(limit_ms + 1) / 1000
        self._revision = claimed.revision
        self._offset_s = min(now, sent_at + REPLY_S_MAX) - claimed.now_ms / 1000
        self._check_at = self._due_at = self._free_at = math.inf
        self._free.clear()
        if due_ms is not None and due_ms <= claimed.now_ms:
            self.reset()  # behind a backlog, the watch would only cost time
        elif due_ms is not None:
            self._expect(due_ms)

    def reset(self) -> None:
        """Ends the watch, and makes the next claim due."""
        self._check_at = -math.inf
        feed, self.feed = self.feed, None
        if feed is not None:
            feed.close()

    async def watch(self) -> Feed:
        """Returns the watch of the changes since the last claim, which opens at the first call."""
        if self.feed is None:
            start, end = self.rules.prefix + READY, prefix_end(self.rules.prefix + TIMED)
            self.feed = await self.backend.feed(start, end, self._revision + 1)
        return self.feed

    def read(self) -> None:
        """Reads what the watch has received, and never waits."""
        while self.feed is not None and (changes := self.feed.take()) is not None:
            if changes.revision > self._revision:
                self._on_changes(changes)

    def _on_changes(self, changes: Revision) -> None:
        free, left = self._free, set()
        for event in changes.events:
            place, is_put = event.item.key.removeprefix(self.rules.prefix), event.kind == "put"
            if place.startswith(TAKEN):
                (free.discard if is_put else free.add)(place.removeprefix(TAKEN))
            elif not is_put:
                left.add(place)
            elif event.item.version == 1 and (parsed := parse_place(place)):
                if place.startswith(READY):
                    free.add(place)
                else:
                    self._expect(parsed[1])
        free -= left
        self._free_at = min(self._free_at, self.backend.now()) if free else math.inf

    def _expect(self, due_ms: int) -> None:
        self._due_at = min(self._due_at, (due_ms + 1) / 1000 + self._offset_s)
        self._check_at = min(self._check_at, self.backend.now() + CLOCK_CHECK_S)
