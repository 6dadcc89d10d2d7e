"""Puts proxies in front of chosen ports, for tests that disturb only some connections."""

import contextlib
from collections.abc import Iterator, Mapping

from metastore.testing.proxies import Proxy


@contextlib.contextmanager
def proxies(targets: Mapping[tuple[int, int], int]) -> Iterator[dict[tuple[int, int], Proxy]]:
    """Creates a proxy to each target port, by pair (from, to). Closes all proxies at the end."""
    created: dict[tuple[int, int], Proxy] = {}
    try:
        for pair, port in targets.items():
            created[pair] = Proxy(port)
        yield created
    finally:
        for proxy in created.values():
            proxy.close()
