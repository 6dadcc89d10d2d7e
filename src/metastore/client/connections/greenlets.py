"""Waits for sockets without blocking the other greenlets of gevent and eventlet.

gevent and eventlet replace the blocking functions of the standard library, for example locks and
`select.select`. A wait in any other function would stop the whole program.
"""

import select
import sys
from collections.abc import Iterable

from metastore.transport.poller import Poller


class CooperativePoller(Poller):
    """A Poller during whose wait other greenlets can run, if the program has any."""

    def _readable(self, timeout_s: float) -> Iterable[int]:
        if not _is_patched():
            return super()._readable(timeout_s)
        return select.select(list(self._by_descriptor), (), (), timeout_s)[0]


def _is_patched() -> bool:
    """Returns whether gevent or eventlet has replaced `select`. Imports neither of them."""
    gevent, eventlet = sys.modules.get("gevent.monkey"), sys.modules.get("eventlet.patcher")
    return bool(
        (gevent and gevent.is_module_patched("select"))
        or (eventlet and eventlet.is_monkey_patched("select"))
    )
