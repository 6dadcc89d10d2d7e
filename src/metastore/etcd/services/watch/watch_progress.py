"""Responds to WatchProgressRequests, which ask for the progress of a whole stream.

Read after subscription.py. A response means: all events up to its revision have been sent to this
stream. So every watcher must first reach this revision, either by its events or by a progress
report. The node sends a progress report after all earlier events.

Go's client resumes every watch of the stream behind the revision of the response. So this revision
must not lie below the start of any watch, or below an event that was sent.
"""

import asyncio
from collections.abc import Callable, Iterable

from metastore.etcd.node_client import NodeClient
from metastore.etcd.services.watch.subscription import Subscription

ASKED_MAX = 32  # progress reports that one stream requests at the same time
ASK_AGAIN_S = 0.1  # pause before the next request to a node that has not reached the revision


class Signs:
    """Requests progress reports for many watches, a few at a time. Each report is a separate
    message. If the socket had no room for them, they would delay the events behind them."""

    def __init__(self, link: NodeClient) -> None:
        self._link = link
        self._waiting: dict[Subscription, None] = {}
        self._requested: set[Subscription] = set()

    def ask(self, watchers: Iterable[Subscription]) -> None:
        self._waiting.update(dict.fromkeys(watchers))
        self._request_next()

    def on_sign(self, watcher: Subscription) -> None:
        """Called when the progress report of a watcher has arrived. Also called if no report will
        arrive, because the watch on the node has ended."""
        self._requested.discard(watcher)
        if len(self._requested) * 2 <= ASKED_MAX:
            self._request_next()

    def close(self) -> None:
        self._waiting.clear()

    def _request_next(self) -> None:
        watches = []
        while self._waiting and len(self._requested) < ASKED_MAX:
            watcher = next(iter(self._waiting))
            del self._waiting[watcher]
            if watcher.node_watch is not None:
                self._requested.add(watcher)
                watches.append(watcher.node_watch)
        if watches:
            self._link.ask_progress(watches)


class Progress:
    """The progress of one stream. `announced()` returns the watchers whose creation was reported to
    the client. `answer(revision, count)` is called when `count` requests can be answered."""

    def __init__(
        self,
        link: NodeClient,
        signs: Signs,
        announced: Callable[[], Iterable[Subscription]],
        answer: Callable[[int, int], None],
    ) -> None:
        self._link = link
        self._signs = signs
        self._announced = announced
        self._answer = answer
        self._next_round_count = 0  # requests for the next round
        self._round_count = 0  # requests of the current round; 0: no round is running
        self._revision = 0  # the revision that all watchers must reach
        self._behind: set[Subscription] = set()

    def ask(self) -> None:
        """Adds one request. A request that arrives during a round is answered by the next round. So
        each watch on the node gets at most one request at a time, however many requests the client
        sends."""
        self._next_round_count += 1
        if not self._round_count:
            self._begin()

    def on_moved(self, watcher: Subscription, is_sign: bool) -> None:
        """Called when a watcher has sent events or received a progress report."""
        if watcher not in self._behind:
            return
        if watcher.next_revision > self._revision:
            self.forget(watcher)
        elif is_sign:
            asyncio.get_running_loop().call_later(ASK_AGAIN_S, self.ask_again, watcher)

    def ask_again(self, watcher: Subscription) -> None:
        """Requests the progress report again. This is also necessary if the watcher has opened a
        new watch on the node, which has not got the request."""
        if watcher in self._behind:
            self._signs.ask([watcher])

    def forget(self, watcher: Subscription) -> None:
        """Removes a watcher that has reached the revision or has ended."""
        if watcher in self._behind:
            self._behind.remove(watcher)
            self._end_if_complete()

    def close(self) -> None:
        self._behind.clear()

    def _begin(self) -> None:
        self._round_count, self._next_round_count = self._next_round_count, 0
        self._wait_for(self._link.revision)  # no client of this gateway can have seen a newer one

    def _wait_for(self, revision: int) -> None:
        self._revision = revision
        self._behind = {w for w in self._announced() if w.next_revision <= revision}
        self._signs.ask(self._behind)
        self._end_if_complete()

    def _end_if_complete(self) -> None:
        if self._behind or not self._round_count:
            return
        watchers = list(self._announced())
        lowest = max((max(w.first_revision - 1, w.sent_revision) for w in watchers), default=0)
        existing = (max(w.created_revision, w.sent_revision) for w in watchers)
        if lowest <= self._revision:
            self._answer(self._revision, self._round_count)
        elif lowest <= max(self._link.revision, *existing):
            self._wait_for(lowest)  # a watch was created, or has sent events, during the round
            return
        # As in etcd, there is no response while a watch starts in the future.
        self._round_count = 0
        if self._next_round_count:
            self._begin()
