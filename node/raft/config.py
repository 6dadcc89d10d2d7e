"""Settings of one Raft core, which are checked once and never change at runtime.

This module contains only values. No file, flag or environment variable is read here.
"""

from typing import Protocol

from msgspec import Struct

from metastore.node.raft.events import Tracer
from metastore.node.raft.model import APPEND_THREAD, APPLY_THREAD, NO_LIMIT, NO_NODE
from metastore.node.raft.storage import LogReader


class RandomSource(Protocol):
    """The part of random.Random that the core uses. The caller provides the generator, so that the
    same seed always produces the same run."""

    def randrange(self, stop: int, /) -> int: ...


class RaftConfig(Struct, frozen=True, kw_only=True):
    """Settings of one Raft core. Sizes are in bytes and times are in ticks. 0 means "no limit" only
    for the settings with that comment."""

    id: int
    election_timeout_ticks: int
    heartbeat_ticks: int
    storage: LogReader
    random: RandomSource
    applied: int = 0  # last index that the state machine has already applied
    # The maximum size of the entries in one AppendEntries. A larger entry is sent on its own.
    max_append_bytes: int = NO_LIMIT
    max_committed_bytes_per_ready: int = 0  # 0: same as max_append_bytes
    max_uncommitted_bytes: int = 0  # 0: no limit
    max_inflight_count: int = 256
    max_inflight_bytes: int = 0  # 0: no limit
    # False if a power loss can remove entries that this node has acknowledged. The leader does not
    # know this at first, so its heartbeats can then name a commit index that is too high.
    is_synced: bool = True
    tracer: Tracer | None = None

    # A node uses the defaults. The other values are only for etcd's scenario files and for tests.
    async_storage_writes: bool = True
    pre_vote: bool = True
    check_quorum: bool = True
    # Imitates etcd with lease-based reads, a mode that MetaStore does not have.
    ignores_forget_leader: bool = False
    disable_proposal_forwarding: bool = True
    disable_change_validation: bool = False
    step_down_on_removal: bool = True

    @property
    def campaign_slot_ticks(self) -> int:
        """The time between the campaigns of two successors. The first tick can end at once, so
        this is at least one heartbeat, which is longer than a round trip."""
        return self.heartbeat_ticks + 1

    @property
    def committed_bytes_max(self) -> int:
        return self.max_committed_bytes_per_ready or self.max_append_bytes

    @property
    def uncommitted_bytes_max(self) -> int:
        return self.max_uncommitted_bytes or NO_LIMIT

    def check(self) -> None:
        """Raises ValueError if a setting is invalid, and describes the first invalid setting."""
        for wrong, sentence in (
            (self.id == NO_NODE, "id 0 means no node"),
            (self.id in (APPEND_THREAD, APPLY_THREAD), "id is reserved for a storage thread"),
            (self.id < 0, "id must be positive"),
            (self.heartbeat_ticks <= 0, "heartbeat_ticks must be positive"),
            (
                self.election_timeout_ticks <= self.heartbeat_ticks,
                "election_timeout_ticks must be greater than heartbeat_ticks",
            ),
            (self.max_append_bytes < 0, "max_append_bytes must not be negative"),
            (self.committed_bytes_max <= 0, "max_committed_bytes_per_ready must be positive"),
            (self.max_uncommitted_bytes < 0, "max_uncommitted_bytes must not be negative"),
            (self.max_inflight_bytes < 0, "max_inflight_bytes must not be negative"),
            (self.max_inflight_count <= 0, "max_inflight_count must be positive"),
            (
                0 < self.max_inflight_bytes < self.max_append_bytes,
                "max_inflight_bytes must hold at least one message of max_append_bytes",
            ),
        ):
            if wrong:
                raise ValueError(sentence)
