"""A watch on the node that invokes a callback when it has updates.

See node_connection.py, which opens the watches. Even ten thousand of them need neither tasks
nor polling. All code here runs in the event loop, and the buffered batches never exceed the watch's
credit. Converting batches for etcd clients is left to services/watch/.
"""

from collections import deque
from collections.abc import Callable, Sequence

from metastore.client import errors
from metastore.client.aio.bridge import Bridge
from metastore.client.connections.watch_state import CREDIT_FRAMES, EventBatch, WatchState
from metastore.etcd.calls import ApiError, Status
from metastore.etcd.failures import TIMED_OUT, TOO_MANY_WATCHES, translated


class FollowedWatch:
    """A watch that resumes on another node, at the same position, if its node fails.

    The constructor opens the watch. `on_update` is called when a node accepts the watch, when
    batches arrive, and when the watch terminates without having been closed. It must not raise.
    """

    def __init__(
        self, bridge: Bridge, watch_state: WatchState, on_update: Callable[[], None]
    ) -> None:
        self._bridge = bridge
        self.watch_state = watch_state
        self._on_update = on_update
        self._batches: deque[EventBatch] = deque()
        self._error: errors.MetastoreError | None = None
        self._read_count = 0  # consumed batches whose flow-control credit has not been returned yet
        bridge.follow(watch_state, self._take_in)

    @property
    def is_accepted(self) -> bool:
        """Whether a node has ever accepted the watch."""
        return self.watch_state.is_created

    @property
    def accepted_revision(self) -> int:
        """The serving node's latest revision at the time it accepted the watch."""
        return self.watch_state.accepted_revision

    @property
    def stale_reason(self) -> ApiError:
        """Why no node has accepted the watch: the nodes have too many watches, or none replies."""
        if self.watch_state.is_node_full:
            return ApiError(Status.RESOURCE_EXHAUSTED, TOO_MANY_WATCHES)
        return ApiError(Status.UNAVAILABLE, TIMED_OUT)

    @property
    def error(self) -> ApiError | None:
        """The error that ended the watch, or None while earlier batches are waiting. A compacted
        start revision gives WatchCompacted."""
        return None if self._error is None or self._batches else translated(self._error)

    @property
    def waiting(self) -> Sequence[EventBatch]:
        """The batches that can be taken now. A batch without events is a progress report."""
        return self._batches

    def pop(self) -> EventBatch:
        """Removes and returns the first waiting batch."""
        batch = self._batches.popleft()
        self._read_count += bool(batch.events)
        if self._read_count * 2 >= CREDIT_FRAMES:
            self._bridge.acknowledge((self.watch_state, self._read_count))
            self._read_count = 0
        return batch

    def _take_in(self, batches: Sequence[EventBatch], error: errors.MetastoreError | None) -> None:
        self._batches.extend(batches)
        self._error = error or self._error
        self._on_update()
