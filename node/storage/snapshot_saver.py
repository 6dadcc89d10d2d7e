"""Starts snapshots of the applied state, and throttles the thread that writes them.

A snapshot starts when a backup requests one, when a peer needs a file that is missing, before a
stop, or when the policy says that one is due. Only the last kind is throttled.
"""

from collections.abc import Callable, Mapping

from metastore.engines.contract import SnapshotMeta
from metastore.engines.snapshots.background import Pace
from metastore.engines.store import Store
from metastore.node.raft.model import NO_LIMIT
from metastore.node.storage.recovery import InMemoryLog, to_snapshot
from metastore.node.storage.snapshot_policy import SnapshotPolicy
from metastore.node.storage.snapshot_reports import Saved
from metastore.node.storage.snapshot_transfers import SnapshotTransfers

CHECK_EVERY_BYTES = 64 << 10  # check whether a snapshot is due after applying this many bytes


class SnapshotSaver:
    """Saves one snapshot at a time: `_save` starts it, and `on_saved` ends it.

    The loop calls `note_applied` for each entry, `on_applied` after a group of entries, and
    `on_tick` at each tick. Other threads may call only `finish_soon`."""

    def __init__(
        self,
        policy: SnapshotPolicy,
        store: Store,
        in_memory_log: InMemoryLog,
        transfers: SnapshotTransfers,
        report: Callable[[Saved], None],
    ) -> None:
        """`report` adds an item to the loop's inbox, from any thread."""
        self.policy = policy
        self._store = store
        self._in_memory_log = in_memory_log
        self._transfers = transfers
        self._report = report
        self._saving: SnapshotMeta | None = None  # the snapshot that is being written

        # When the next snapshot starts
        self._is_requested = False  # True if a backup needs a snapshot that has not started yet
        self._failed_index = 0  # the index of the last snapshot that could not be saved
        self._recovered_index = in_memory_log.last_index()
        self._stop_index = 0  # `last_applied` at the first `save_before_stop` call; 0 until then
        self._unchecked_bytes = 0  # applied since `on_applied` last asked the policy

        # The throttle
        self._pace = Pace.NORMAL  # of the snapshot that is being saved
        self._is_idle = False  # the last tick had neither requests nor new entries
        self._index_at_tick = 0

        # RocksDB does not apply these entries again, but each start reads them.
        for entry in in_memory_log.entries(
            in_memory_log.first_index(), store.last_applied + 1, NO_LIMIT
        ):
            self.policy.on_entry(len(entry.data))

    def note_applied(self, size_bytes: int) -> None:
        self.policy.on_entry(size_bytes)
        self._unchecked_bytes += size_bytes

    def on_applied(self) -> None:
        """The automatic policy costs as much as a put, so small entries leave it to the tick."""
        is_wanted = self._is_requested or self._transfers.needs_new_file
        if is_wanted or not self.policy.is_automatic or self._unchecked_bytes >= CHECK_EVERY_BYTES:
            self._unchecked_bytes = 0
            self.maybe_save()

    def on_tick(self, *, had_requests: bool) -> None:
        """A snapshot can also become due without new entries, for example after a compaction."""
        index = self._store.last_applied
        self._is_idle = index == self._index_at_tick and not (
            had_requests or self._store.is_applying
        )
        self._index_at_tick = index
        self.policy.on_tick(is_idle=self._is_idle)
        self.maybe_save()

    def maybe_save(self) -> None:
        """Starts a snapshot of the applied state if one is due, or if a peer needs one.

        If the file of the newest snapshot is missing, a new snapshot is written even without new
        entries. Otherwise, the peer would have to wait until a client writes."""
        if self._store.is_applying:
            return
        index = self._store.last_applied
        if self._saving is not None:
            if self._transfers.needs_new_file or self.policy.is_overdue():
                self.hurry()
        elif self._is_requested or (self._transfers.needs_new_file and index > self._failed_index):
            self._save(Pace.NORMAL)
        # A snapshot in the middle of the replay would only delay the start.
        elif index > max(self._attempted_index, self._recovered_index - 1) and self.policy.is_due():
            self._save(Pace.THROTTLED)

    @property
    def _attempted_index(self) -> int:
        return max(self._in_memory_log.newest.index, self._failed_index)

    def save_before_stop(self) -> bool:
        """Starts a snapshot if it is worth delaying the stop. Returns whether the node should wait
        for a `Saved` report, and then call this method again."""
        # A follower keeps applying entries, which must not lead to one snapshot after another.
        self._stop_index = self._stop_index or self._store.last_applied
        if self._saving is not None:
            # Otherwise, it can leave a file that the log does not name. In a copy of the
            # directory, that file would look like the snapshot of another store.
            self._pace = Pace.FULL
            return True
        if self._store.is_applying or self._attempted_index >= self._stop_index:
            return False
        if not self.policy.is_due_at_stop():
            return False
        self._save(Pace.FULL)
        return True

    def save_now(self) -> SnapshotMeta | None:
        """Returns the newest snapshot if it contains exactly the applied state. Used for backups.

        Otherwise, returns None and starts a new snapshot, unless the store is already writing one.
        A `Saved` report follows."""
        latest = self._store.latest_snapshot()
        if latest is not None and latest.index == self._store.last_applied:
            return latest
        if self._saving is None:
            self._is_requested = True
            self.maybe_save()
        else:
            self.hurry()
        return None

    def hurry(self) -> None:
        """Stops throttling the snapshot that is being saved, if any."""
        self._pace = max(self._pace, Pace.NORMAL)

    def finish_soon(self) -> bool:
        """Like `hurry`, but returns whether a snapshot is being saved. Any thread may call it."""
        self.hurry()
        return self._saving is not None

    def _save(self, pace: Pace) -> None:
        self._transfers.on_save_begun()
        self._is_requested = False
        self._pace = pace
        self.policy.on_begun()
        self._saving = self._store.save_snapshot(
            lambda error: self._report(Saved(error)), self._next_pace
        )

    def _next_pace(self) -> Pace:
        """Runs on the thread that writes the snapshot. An idle node needs no throttle."""
        return max(self._pace, Pace.NORMAL) if self._is_idle else self._pace

    def on_saved(
        self, saved: Saved, followers: Mapping[int, int] | None = None
    ) -> SnapshotMeta | None:
        """Returns the snapshot up to which the durable log may be compacted, or None if there is no
        new one. On a leader, `followers` has the last stored index for each node id."""
        meta, self._saving = self._saving, None
        if meta is None:
            return None
        self.policy.on_finished()
        if saved.error is not None:
            self._failed_index = meta.index
            return None
        if meta.index <= self._in_memory_log.newest.index:
            return None  # the same snapshot was saved again, or a newer one was installed
        previous, self._in_memory_log.newest = self._in_memory_log.newest, to_snapshot(meta)
        self._transfers.compact_log(previous.index, followers or {})
        return meta
