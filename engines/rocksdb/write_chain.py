"""Detects batches that a power loss has removed from the middle of RocksDB's write-ahead log.

RocksDB begins a new log file before it has synced the old one. The new file can survive without the
end of the old one, and RocksDB then replays both without an error. The applied index would include
entries whose changes are missing.

So each batch adds a numbered row, and deletes the row of its predecessor. A gap leaves two rows.
"""

from collections.abc import Sequence

from metastore.engines.contract import StorageDamaged
from metastore.engines.rocksdb.binding import Binding, Write
from metastore.transport.protocol.operations import prefix_end

# The log and the store write on different threads, so each has its own chain.
LOG_CHAIN, STORE_CHAIN = b"writes.log/", b"writes.store/"
_FAMILY = "meta"
_NUMBERS = 1 << 16  # the numbers wrap around, so that a start passes few deleted rows


class ChainBroken(StorageDamaged):
    """A batch is missing, although a later one exists."""


def check_chains(binding: Binding) -> None:
    """Raises ChainBroken."""
    for chain in (LOG_CHAIN, STORE_CHAIN):
        _last_number(binding, chain)


def _last_number(binding: Binding, chain: bytes) -> int:
    if _FAMILY not in binding.families():
        return 0
    keys = [key for key, _ in binding.iterate(_FAMILY, chain, prefix_end(chain))]
    if len(keys) > 1:
        raise ChainBroken("RocksDB's write-ahead log has a gap, probably from a power loss")
    return int.from_bytes(keys[0].removeprefix(chain)) if keys else 0


class WriteChain:
    """Writes the batches of one thread. The constructor raises ChainBroken."""

    def __init__(self, binding: Binding, chain: bytes) -> None:
        self._binding = binding
        self._chain = chain
        self._number = _last_number(binding, chain)

    def write(self, batch: Sequence[Write]) -> None:
        previous = self._chain + self._number.to_bytes(2)
        self._number = (self._number + 1) % _NUMBERS
        own = self._chain + self._number.to_bytes(2)
        self._binding.write([*batch, (_FAMILY, previous, None), (_FAMILY, own, b"")])
