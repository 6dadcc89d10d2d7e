"""The leader's record of one peer's log, and the limits for sending entries to this peer.

configuration.py keeps one Progress per node, and replication.py updates them.
"""

from collections import deque
from enum import Enum

from msgspec import Struct
from msgspec.structs import replace

from metastore.node.raft.model import RaftFailed


class ProgressState(Enum):
    """The mode in which the leader sends entries to a peer. PROBE sends one message per round trip,
    and REPLICATE sends messages in a pipeline. SNAPSHOT sends no entries until the peer has
    received a snapshot. The values are public, because the leader's status contains them."""

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


class Inflights:
    """The AppendEntries messages that the peer has not acknowledged yet, oldest first. Each message
    is stored as its last index and its size. `bytes_max` limits the total size in bytes; 0 means no
    limit. One message may exceed this limit, because otherwise large entries could not be sent."""

    __slots__ = ("_bytes", "_bytes_max", "_count_max", "_window")

    def __init__(self, count_max: int, bytes_max: int = 0) -> None:
        self._count_max = count_max
        self._bytes_max = bytes_max
        self._bytes = 0
        self._window: deque[tuple[int, int]] = deque()

    @property
    def count(self) -> int:
        return len(self._window)

    @property
    def is_full(self) -> bool:
        if len(self._window) >= self._count_max:
            return True
        return bool(self._bytes_max) and self._bytes >= self._bytes_max

    def add(self, index: int, size_bytes: int) -> None:
        """Records a sent message by its last index and its size in bytes. Raises RaftFailed if the
        window is full, so the caller must check `is_full` first."""
        if self.is_full:
            raise RaftFailed("an append was sent into a full window")
        self._window.append((index, size_bytes))
        self._bytes += size_bytes

    def free_to(self, index: int) -> None:
        """Removes all messages whose last index is at or below `index`. An acknowledgement covers
        all earlier messages, whose own acknowledgements may never arrive."""
        while self._window and self._window[0][0] <= index:
            self._bytes -= self._window.popleft()[1]

    def reset(self) -> None:
        self._window.clear()
        self._bytes = 0

    def copy(self) -> Inflights:
        twin = Inflights(self._count_max, self._bytes_max)
        twin._window = self._window.copy()
        twin._bytes = self._bytes
        return twin


class Progress(Struct):
    """The replication progress of one peer. The peer's log matches the leader's log up to
    `match_index`. The next message starts at `next_index`, which is always higher than
    `match_index`."""

    inflights: Inflights
    match_index: int = 0
    next_index: int = 1
    state: ProgressState = ProgressState.PROBE
    # Index of the snapshot that is being sent. Only set in state SNAPSHOT.
    pending_snapshot: int = 0
    # True if the peer has replied since the last CheckQuorum.
    recently_active: bool = False
    # True if the leader must wait for a reply before it sends the next message.
    flow_paused: bool = False
    # The commit index last sent to the peer. Lowered if next_index moves back.
    sent_commit: int = 0
    # The peer has a read that must wait until the peer knows this commit index.
    awaited_commit: int = 0
    is_learner: bool = False
    # What the peer had acknowledged before its last restart.
    acknowledged_index: int = 0
    # True if the peer has restarted without entries that it had acknowledged.
    has_lost_entries: bool = False

    @property
    def is_paused(self) -> bool:
        return self.flow_paused or self.state is ProgressState.SNAPSHOT

    def become_probe(self) -> None:
        """Switches to PROBE, so that one message is sent at a time. The next message starts after
        the last matching entry. If a snapshot was being sent, the next message starts after this
        snapshot, because the peer may have received it."""
        known = max(self.match_index, self.pending_snapshot)
        self._enter(ProgressState.PROBE, known + 1)

    def forget_match(self) -> None:
        """Forgets what the peer has acknowledged. The next message still starts after it, and the
        peer rejects this message if entries are missing."""
        known, self.match_index = self.match_index, 0
        self.acknowledged_index = max(self.acknowledged_index, known)
        if self.state is ProgressState.REPLICATE:
            self._enter(ProgressState.PROBE, known + 1)

    def become_replicate(self) -> None:
        self._enter(ProgressState.REPLICATE, self.match_index + 1)

    def become_snapshot(self, index: int) -> None:
        """Switches to SNAPSHOT while a snapshot up to and including `index` is being sent. The
        snapshot also sets the commit index of the peer."""
        self._enter(ProgressState.SNAPSHOT, index + 1)
        self.pending_snapshot = index
        self.sent_commit = index

    def _enter(self, state: ProgressState, next_index: int) -> None:
        self.state = state
        self.flow_paused = False
        self.pending_snapshot = 0
        self.inflights.reset()
        self._fall_back(next_index)

    def _fall_back(self, next_index: int) -> None:
        """Sets next_index, and lowers sent_commit to next_index - 1 if necessary. A sent commit
        index has no effect on entries that the peer did not receive."""
        self.next_index = next_index
        self.sent_commit = min(self.sent_commit, next_index - 1)

    def maybe_update(self, index: int) -> bool:
        """Records that the peer has acknowledged all entries up to and including `index`. Returns
        False if an earlier acknowledgement already covered `index`."""
        if index <= self.match_index:
            return False
        self.match_index = index
        self.next_index = max(self.next_index, index + 1)
        self.flow_paused = False
        return True

    def maybe_decrease(self, rejected: int, hint: int) -> bool:
        """Moves next_index back after the peer has rejected the entries after the index `rejected`.
        `hint` is the last index at which the logs may match. Returns False if the rejection is
        outdated. After a result of True in state REPLICATE, the caller must switch to PROBE."""
        if self.state is ProgressState.REPLICATE:
            if rejected <= self.match_index:
                return False
            self._fall_back(self.match_index + 1)
            return True
        # Only a rejection at next_index - 1 answers the current probe. Any other rejection answers
        # an older message.
        if rejected != self.next_index - 1:
            return False
        self._fall_back(max(min(rejected, hint + 1), self.match_index + 1))
        self.flow_paused = False
        return True

    def sent_entries(self, count: int, size_bytes: int) -> None:
        """Records that a message with `count` entries was sent from next_index on. `size_bytes` is
        the size of the data in these entries. Raises RaftFailed if a snapshot is being sent."""
        if self.state is ProgressState.SNAPSHOT:
            raise RaftFailed("an append was sent beside a snapshot")
        if self.state is ProgressState.PROBE:
            # An empty probe costs almost nothing, so the leader does not pause after it.
            self.flow_paused = self.flow_paused or count > 0
            return
        if count:
            self.next_index += count
            self.inflights.add(self.next_index - 1, size_bytes)
        # If the window is full, pause also after an empty message. Each heartbeat reply then allows
        # exactly one empty message.
        self.flow_paused = self.inflights.is_full

    def can_bump_commit(self, commit_index: int) -> bool:
        """Returns True if the peer could commit more entries after it receives `commit_index`.
        Entries that are still in flight also count."""
        return commit_index > self.sent_commit and self.sent_commit < self.next_index - 1

    def copy(self) -> Progress:
        """Returns an independent copy, on which configuration changes can be tried."""
        return replace(self, inflights=self.inflights.copy())

    def __str__(self) -> str:
        return (
            f"{self.state.name.lower()} match_index={self.match_index} "
            f"next_index={self.next_index} pending_snapshot={self.pending_snapshot} "
            f"in_flight={self.inflights.count} paused={self.is_paused} "
            f"active={self.recently_active} learner={self.is_learner}"
        )
