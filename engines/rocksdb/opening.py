"""Opens a RocksDB database with one of the installed bindings."""

from importlib.util import find_spec
from pathlib import Path

from metastore.engines.rocksdb.binding import (
    BINDINGS,
    CACHE_BYTES,
    WRITE_BUFFER_BYTES,
    Binding,
    EngineMissing,
    Opener,
    open_with,
)

# rocksdict has no wheel for a later version of Python.
INSTALL_HINT = "pip install 'metastore-raft[rocksdb]' with Python 3.14"


def open_database(
    path: Path,
    *,
    name: str | None = None,
    read_only: bool = False,
    cache_bytes: int = CACHE_BYTES,
    write_buffer_bytes: int = WRITE_BUFFER_BYTES,
) -> Binding:
    """Opens the database at `path` with all its families. Creates a missing database, unless
    `read_only` is true.

    `name` is one of BINDINGS. If `name` is None, the first installed binding is used. Raises
    EngineMissing if the binding is not available, and StorageDamaged if files are damaged. Raises
    StorageFailed after any other error, for example if another process has the database open."""
    chosen = name if name is not None else _installed_binding()
    opener = _opener(chosen)
    return open_with(opener, Path(path), read_only, cache_bytes, write_buffer_bytes)


def _installed_binding() -> str:
    for name in BINDINGS:
        if find_spec(name) is not None:
            return name
    raise EngineMissing(f"no RocksDB binding is installed: {INSTALL_HINT}")


def _opener(name: str) -> Opener:
    """Returns the class of a binding. The packages are imported only here, because they
    are optional and slow to load."""
    try:
        if name == "rocksdict":
            from metastore.engines.rocksdb.rocksdict_binding import RocksdictBinding

            return RocksdictBinding
        if name == "rocksdb":
            from metastore.engines.rocksdb.rocksdb_module_binding import RocksdbModuleBinding

            return RocksdbModuleBinding
    except ImportError as error:
        raise EngineMissing(f"{error}: {INSTALL_HINT}") from error
    raise EngineMissing(f"unknown RocksDB binding {name}; choose from {', '.join(BINDINGS)}")
