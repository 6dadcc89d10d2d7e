"""Reports to the loop from the threads that save, send and receive snapshots."""

from pathlib import Path
from typing import Any

from msgspec import Struct

from metastore.engines.contract import StorageDamaged, StorageFailed


class Saved(Struct, frozen=True):
    """A report to the loop that the store has written the requested snapshot. After a failure,
    `error` is set."""

    error: Exception | None


class Sent(Struct, frozen=True):
    """A report to the loop that the transfer of a snapshot to a peer has ended. A failure without a
    `reason` is part of normal operation."""

    node_id: int
    ok: bool
    reason: str


class Unusable(Struct, frozen=True):
    """A report to the loop that the store cannot read its own data or write a received snapshot.

    The node must stop. Otherwise, the node would keep trying to update itself or its peers, without
    success."""

    error: StorageDamaged | StorageFailed


class SnapshotReceived(Struct, frozen=True):
    """A report to the loop that a complete snapshot file has arrived and that the store has
    prepared it."""

    sender: int
    metadata: dict[str, Any]
    path: Path
