"""Detects that a RocksDB node has lost its log, before the database is opened for writing.

process.py uses this module. When a database is opened for writing, RocksDB deletes every file that
its manifest does not name. If the manifest was truncated, the data files still exist. RocksDB would
delete them before the node could detect that its log is empty.
"""

from contextlib import closing
from pathlib import Path

from metastore.engines.contract import StorageDamaged, StorageFailed
from metastore.engines.rocksdb.binding import CHECKPOINT_BUFFERS_BYTES, Binding
from metastore.engines.rocksdb.log import LOG_FAMILY, META_FAMILY, SNAPSHOT_KEY
from metastore.engines.rocksdb.opening import open_database
from metastore.engines.rocksdb.write_chain import ChainBroken, check_chains
from metastore.node.storage.identity import Identity
from metastore.node.storage.recovery import LOG_IS_GONE


def check_database(database: Path, binding_name: str, identity: Identity) -> None:
    """Raises StorageDamaged if `identity` requires a log and the database does not contain one.

    `database` is the folder of RocksDB's files. The function opens the database only for reading.
    RocksDB therefore reads its own log one more time than the start itself requires. Raises
    EngineMissing if the binding is not installed."""
    size = CHECKPOINT_BUFFERS_BYTES
    if not identity.has_log:
        return
    try:
        binding = open_database(
            database, name=binding_name, read_only=True, cache_bytes=size, write_buffer_bytes=size
        )
        with closing(binding):
            has_log = _contains_log(binding, joined=identity.joined is not None)
            check_chains(binding, database)
    except ChainBroken:
        raise  # opening the database for writing would merge the log's files
    except StorageDamaged, StorageFailed:
        return  # these errors are reported later, when the store is opened
    if not has_log:
        raise StorageDamaged(f"{database}: {LOG_IS_GONE}")


def _contains_log(binding: Binding, *, joined: bool) -> bool:
    families = binding.families()
    if LOG_FAMILY not in families or META_FAMILY not in families:
        return False
    # The log of a joining node has no beginning until the leader sends one.
    return joined or binding.get(META_FAMILY, SNAPSHOT_KEY) is not None
