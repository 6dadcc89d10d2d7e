"""Measures for how long entries have waited, and gives an idle leader an entry to wait for.

Heartbeats do not touch the disks. So without a write, an idle cluster would not notice that its
disks hang. The entry of the probe is empty, like the first entry of a new leader, and changes no
revision.
"""

from contextlib import suppress

from metastore.engines.store import Store
from metastore.node.monitoring.health import STALLED_SYNC_S
from metastore.node.monitoring.status_board import StatusBoard
from metastore.node.raft.model import ProposalDropped, Role
from metastore.node.raft.node import RaftCore
from metastore.node.storage.disk import Disk

IDLE_S = 10.0  # without an entry; with the patience of the rules, an alert takes under a minute


class WriteProbe:
    """The node calls `on_check` regularly. The probe adds up the times between these calls, so a
    pause of the whole process does not count."""

    def __init__(self, core: RaftCore, store: Store, disk: Disk, board: StatusBoard) -> None:
        self._core = core
        self._store = store
        self._disk = disk
        self._board = board
        self._counted = 0  # requests for the status before the last probe
        self._applied = 0
        self._stalled_s = self._idle_s = 0.0

    @property
    def stalled_s(self) -> float:
        """For how many seconds entries have waited while none was applied, under a leader."""
        return self._stalled_s if self._store.last_applied == self._applied else 0.0

    def is_disk_hanging(self) -> bool:
        """Returns whether a sync does not end, or committed entries wait for the own disk."""
        is_waited_for = (
            self.stalled_s >= STALLED_SYNC_S
            and self._disk.outstanding > 0
            and self._core.commit_index > self._store.last_applied
            and not self._store.is_busy
        )
        return is_waited_for or self._disk.latencies.running_s() >= STALLED_SYNC_S

    def on_check(self, passed_s: float, *, is_stopping: bool) -> None:
        core, applied = self._core, self._store.last_applied
        if applied != self._applied or not core.hears_leader:
            self._applied, self._stalled_s, self._idle_s = applied, 0.0, 0.0
        elif core.last_index > applied:
            self._stalled_s += passed_s
        else:
            self._stalled_s, self._idle_s = 0.0, self._idle_s + passed_s
            if self._idle_s >= IDLE_S and core.role is Role.LEADER and not is_stopping:
                self._maybe_propose()

    def _maybe_propose(self) -> None:
        # A sole node sleeps, and leaves its disk alone, as long as its status is not requested.
        count = self._board.read_count
        if len(self._core.raft.tracker.progress) > 1 or count != self._counted:
            self._counted = count
            with suppress(ProposalDropped):  # during a transfer of the leadership
                self._core.propose(b"")
