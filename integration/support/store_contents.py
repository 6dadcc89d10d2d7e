"""Reads everything in a node's store, without the limits of a request."""

from metastore.engines.records import KeyValue
from metastore.engines.store import Store


def items_of(store: Store) -> list[tuple[bytes, bytes]]:
    """Returns all live keys with their values, in key order."""
    return [record[:2] for record in records_of(store)]


def records_of(store: Store) -> list[KeyValue]:
    store._refuse_if_busy()
    return list(store._state.keys.records.select(b"", None, 0))
