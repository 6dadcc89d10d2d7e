"""Answers the progress requests of a stream, by polling the node for each of its watchers."""

import asyncio
from collections.abc import Callable, Iterable

from metastore.etcd.node_client import NodeClient
from metastore.etcd.services.watch.watcher import Watcher

ASKED_MAX = 32  # maximum number of progress requests that one stream has in flight to the node
ASK_AGAIN_S = 0.1  # delay before asking a lagging node for its progress again


class ProgressRequests:
    """Requests progress reports for many watches, a few at a time. Each report is a separate
    message, so reports beyond the socket's capacity would delay the events behind them."""

    def __init__(self, node_client: NodeClient) -> None:
        self._node_client = node_client
        self._waiting: dict[Watcher, None] = {}
        self._requested: set[Watcher] = set()

    def ask(self, watchers: Iterable[Watcher]) -> None:
        self._waiting.update(dict.fromkeys(watchers))
        self._request_next()

    def on_node_progress(self, watcher: Watcher) -> None:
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
            self._node_client.ask_progress(watches)


class StreamProgress:
    """Tracks the progress of one stream.

    `announced()` returns the watchers whose creation has been reported to the client.
    `respond(revision, count)` is called when `count` progress requests can be answered.

    A response promises that all events up to its revision have been sent, so every watcher must
    first reach that revision, through events or a progress report from the node. The Go client
    resumes all watches after that revision, so it must not be lower than the start of a watch or
    than an event already sent.
    """

    def __init__(
        self,
        node_client: NodeClient,
        progress_requests: ProgressRequests,
        announced: Callable[[], Iterable[Watcher]],
        respond: Callable[[int, int], None],
    ) -> None:
        self._node_client = node_client
        self._progress_requests = progress_requests
        self._announced = announced
        self._respond = respond
        # Number of client progress requests waiting for the next round of polling the watchers.
        self._next_round_count = 0
        self._round_count = 0  # number of requests that this round answers; 0 between rounds
        self._revision = 0  # the revision that all watchers must reach
        self._behind: set[Watcher] = set()

    def ask(self) -> None:
        """Adds one request. A request that arrives during a round is answered by the next round. So
        each watch on the node gets at most one request at a time, however many requests the client
        sends."""
        self._next_round_count += 1
        if not self._round_count:
            self._begin()

    def on_moved(self, watcher: Watcher, is_node_progress: bool) -> None:
        """Called when a watcher has sent events or received a progress report."""
        if watcher not in self._behind:
            return
        if watcher.next_revision > self._revision:
            self.forget(watcher)
        elif is_node_progress:
            asyncio.get_running_loop().call_later(ASK_AGAIN_S, self.ask_again, watcher)

    def ask_again(self, watcher: Watcher) -> None:
        """Requests the progress report again. This is also necessary if the watcher has opened a
        new watch on the node, which has not got the request."""
        if watcher in self._behind:
            self._progress_requests.ask([watcher])

    def forget(self, watcher: Watcher) -> None:
        """Removes a watcher that has reached the revision or has ended."""
        if watcher in self._behind:
            self._behind.remove(watcher)
            self._end_if_complete()

    def close(self) -> None:
        self._behind.clear()

    def _begin(self) -> None:
        self._round_count, self._next_round_count = self._next_round_count, 0
        # No client of this gateway can have seen a newer revision.
        self._wait_for(self._node_client.revision)

    def _wait_for(self, revision: int) -> None:
        self._revision = revision
        self._behind = {w for w in self._announced() if w.next_revision <= revision}
        self._progress_requests.ask(self._behind)
        self._end_if_complete()

    def _end_if_complete(self) -> None:
        if self._behind or not self._round_count:
            return
        watchers = list(self._announced())
        lowest = max((max(w.first_revision - 1, w.sent_revision) for w in watchers), default=0)
        existing = (max(w.created_revision, w.sent_revision) for w in watchers)
        if lowest <= self._revision:
            self._respond(self._revision, self._round_count)
        elif lowest <= max(self._node_client.revision, *existing):
            # A watch was created or sent events during this round, so raise the target revision.
            self._wait_for(lowest)
            return
        # As in etcd, there is no response while a watch starts in the future.
        self._round_count = 0
        if self._next_round_count:
            self._begin()
