"""Detects batches that a power loss has removed from the middle of RocksDB's write-ahead log.

RocksDB begins a new log file before it has synced the old one. The new file can survive without the
end of the old one, and RocksDB then replays both without an error. The applied index would include
entries whose changes are missing.

So each batch adds a numbered row, and deletes the row of its predecessor. A gap leaves two rows.
"""

from collections.abc import Sequence
from pathlib import Path

from metastore.engines.contract import StorageDamaged
from metastore.engines.rocksdb.binding import Binding, Write
from metastore.transport.protocol.operations import prefix_end

# The log and the store write on different threads, so each has its own chain.
LOG_CHAIN, STORE_CHAIN = b"writes.log/", b"writes.store/"
_FAMILY = "meta"
_NUMBERS = 1 << 16  # the numbers wrap around, so that a start passes few deleted rows


class ChainBroken(StorageDamaged):
    """A batch is missing, although a later one exists."""


def check_chains(binding: Binding, database: Path) -> None:
    """Raises ChainBroken. `database` is the folder of RocksDB's files."""
    if any(len(_numbers(binding, chain)) > 1 for chain in (LOG_CHAIN, STORE_CHAIN)):
        raise ChainBroken(
            f"{database}: RocksDB's write-ahead log has a gap, probably from a power loss. If the "
            "other nodes have a leader, start this node with a new data_dir. Otherwise, repair "
            "the log as described in docs/operations/runbooks/rocksdb-log-gap.md"
        )


def _numbers(binding: Binding, chain: bytes) -> list[int]:
    if _FAMILY not in binding.families():
        return []
    rows = binding.iterate(_FAMILY, chain, prefix_end(chain))
    return [int.from_bytes(key.removeprefix(chain)) for key, _ in rows]


class WriteChain:
    """Writes the batches of one thread to a database that has passed `check_chains`."""

    def __init__(self, binding: Binding, chain: bytes) -> None:
        self._binding = binding
        self._chain = chain
        self._number = max(_numbers(binding, chain), default=0)

    def write(self, batch: Sequence[Write]) -> None:
        previous = self._chain + self._number.to_bytes(2)
        self._number = (self._number + 1) % _NUMBERS
        own = self._chain + self._number.to_bytes(2)
        self._binding.write([*batch, (_FAMILY, previous, None), (_FAMILY, own, b"")])
