"""The single values of the state machine (revisions, sizes and alarms), stored as one fact."""

from typing import NamedTuple

import msgpack

from metastore.engines.contract import StorageDamaged

SCALARS_FACT = b"scalars"
_TYPES = (int, int, int, int, tuple, tuple)


class Scalars(NamedTuple):
    """The single values of the state machine. The defaults are the values of an empty store."""

    revision: int = 1
    compacted_revision: int = 0
    size_bytes: int = 0
    live_bytes: int = 0
    alarms: tuple[int, ...] = ()
    fenced: tuple[tuple[int, int], ...] = ()  # (node id, directory id), ascending

    def encode(self) -> bytes:
        packed: bytes = msgpack.packb(self)
        return packed


def decode_scalars(value: bytes) -> Scalars:
    """Returns the decoded values. Raises StorageDamaged if the value is invalid."""
    try:
        scalars = msgpack.unpackb(value, use_list=False)
        if tuple(map(type, scalars)) == _TYPES:
            return Scalars(*scalars)
    except Exception:
        pass
    raise StorageDamaged(f"{value!r} is not the fact {SCALARS_FACT!r}")
