"""Reads everything in a node's store, without the limits of a request."""

from metastore.engines.store import Store


def items_of(store: Store) -> list[tuple[bytes, bytes]]:
    """Returns all live keys with their values, in key order."""
    store._refuse_if_busy()
    return [record[:2] for record in store._state.keys.records.select(b"", None, 0)]
