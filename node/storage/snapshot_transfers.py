"""Sends snapshots to peers that lag behind, and retains the log entries that they need next.

The core's InstallSnapshot is never sent as a message. Instead, another thread sends its contents
together with the file (docs/internals/wire-format.md).
"""

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, NamedTuple, Protocol

from metastore.engines.contract import StorageDamaged
from metastore.engines.store import Store
from metastore.node.raft.messages import InstallSnapshot
from metastore.node.settings.schema import Settings
from metastore.node.storage.recovery import BOOTSTRAP_INDEX, InMemoryLog, to_meta
from metastore.node.storage.snapshot_policy import SnapshotPolicy
from metastore.node.storage.snapshot_reports import Sent, Unusable

# After a snapshot, the log keeps older entries up to a size of `policy.bytes_max` divided by this
# number.
TRAILING_BYTES_SHARE = 4


class Sender(Protocol):
    def start(
        self,
        peer_id: int,
        address: str,
        meta: dict[str, Any],
        find_path: Callable[[], Path],
        on_done: Callable[[bool, str], None],
    ) -> None: ...


class _CatchUp(NamedTuple):
    """A follower that has received a snapshot, and now needs the log after it."""

    snapshot_index: int
    bytes_max: int  # the entries that the follower lacks are kept until they reach this size


class SnapshotTransfers:
    """The loop calls `send` for each InstallSnapshot of the core, and `on_sent` for each `Sent`
    report. The saver calls `on_save_begun` and `compact_log`. All run on the loop thread."""

    def __init__(
        self,
        settings: Settings,
        policy: SnapshotPolicy,
        store: Store,
        in_memory_log: InMemoryLog,
        report: Callable[[Sent | Unusable], None],
    ) -> None:
        """`report` adds an item to the loop's inbox, from any thread."""
        self._trailing_entries = settings.snapshot_trailing_entries
        self._policy = policy
        self._store = store
        self._in_memory_log = in_memory_log
        self._report = report
        self._sending: dict[int, int] = {}  # {node id: index of the snapshot being sent}
        self._catching_up: dict[int, _CatchUp] = {}  # keyed by node ID
        # A peer needs the newest snapshot, but its file is missing. The sender's thread sets this.
        self.needs_new_file = False

    def send(self, message: InstallSnapshot, address: str | None, sender: Sender) -> None:
        """Sends the snapshot file that belongs to the message. The result is reported as `Sent`."""
        to, snapshot = message.to, message.snapshot
        meta = to_meta(snapshot)
        if to in self._sending:
            return
        # Recorded even without an address, because that report must not end a later transfer.
        self._sending[to] = meta.index
        if address is None:
            self._report(Sent(to, False, "no snapshot address"))
            return
        metadata = {
            "message_term": message.term,
            "index": meta.index,
            "term": meta.term,
            "configuration": meta.configuration,
        }

        is_unwritten = False

        def find_path() -> Path:
            """Returns the file. Runs on the sender's thread, because the file may have to be
            written first."""
            nonlocal is_unwritten
            try:
                return self._store.export_snapshot(meta)
            except FileNotFoundError:
                # If the snapshot is not the newest, the next attempt sends a newer one. If the
                # newest snapshot has no file, a new snapshot must be written.
                self.needs_new_file = meta.index >= self._in_memory_log.newest.index
                # The bootstrap snapshot never has a file, so that failure is expected.
                is_unwritten = meta.index == BOOTSTRAP_INDEX
                raise
            except StorageDamaged as error:
                self._report(Unusable(error))
                raise

        def on_done(ok: bool, reason: str) -> None:
            self._report(Sent(to, ok, "" if is_unwritten else reason))

        sender.start(to, address, metadata, find_path, on_done)

    def on_sent(self, node_id: int, ok: bool) -> None:
        index = self._sending.pop(node_id, None)
        if ok and index is not None:
            bytes_max = self._in_memory_log.memory_bytes_after(index) + self._policy.bytes_max
            self._catching_up[node_id] = _CatchUp(index, bytes_max)

    def on_save_begun(self) -> None:
        self.needs_new_file = False

    def compact_log(self, previous_index: int, stored: Mapping[int, int]) -> None:
        """Drops the entries before the newest snapshot that no follower is likely to need.

        `previous_index` is the index of the snapshot before it. `stored` has the last stored index
        for each node ID."""
        newest_index = self._in_memory_log.newest.index
        # Limit the bytes, too, because five thousand entries can have a few gigabytes.
        bytes_max = self._policy.bytes_max // TRAILING_BYTES_SHARE
        trailing = self._in_memory_log.index_before_trailing(
            newest_index, self._trailing_entries, bytes_max
        )
        # Keep the entries after a snapshot that is being sent. Without them, its receiver would
        # need the next snapshot.
        keep_from = min([trailing, *self._sending.values()])
        if self._policy.is_automatic:
            # Snapshots can be seconds apart. A follower that lags, or has just installed the
            # previous snapshot, gets until the next one to catch up from the log.
            lagging = [max(index, previous_index) for index in stored.values()]
            keep_from = min([keep_from, *lagging, *self._follow_catch_ups(stored, newest_index)])
        if keep_from > self._in_memory_log.first_index():
            self._in_memory_log.compact(keep_from)

    def _follow_catch_ups(self, stored: Mapping[int, int], newest_index: int) -> list[int]:
        """Returns the positions of the followers that are still catching up after a snapshot.

        A long transfer leaves a backlog that spans many snapshots. A follower that stalls or is too
        slow loses the backlog once it has grown by the size that the log may have."""
        positions = []
        for node_id, catch_up in list(self._catching_up.items()):
            index = max(catch_up.snapshot_index, stored.get(node_id, newest_index))
            if (
                index < newest_index
                and self._in_memory_log.memory_bytes_after(index) < catch_up.bytes_max
            ):
                positions.append(index)
            else:
                del self._catching_up[node_id]
        return positions
