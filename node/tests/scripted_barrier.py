"""A real ReadBarrier whose requests the test answers in place of the core."""

from types import SimpleNamespace
from typing import Any

from metastore.node.read_barrier import ReadBarrier


class ScriptedBarrier(ReadBarrier):
    """`contexts` contains the requests. The test sets `ticks.count` and `store.last_applied`."""

    def __init__(self, store: Any = None, context_prefix: bytes = b"own/") -> None:
        self.contexts: list[bytes] = []
        self.store: Any = SimpleNamespace(last_applied=0) if store is None else store
        self.ticks: Any = SimpleNamespace(count=0)
        core: Any = SimpleNamespace(read_index=self.contexts.append)
        super().__init__(core, self.store, self.ticks, context_prefix)

    def answer(self, read_index: int) -> None:
        """Makes a request if one is due, and answers the newest request."""
        self.flush()
        self.confirm(self.contexts[-1], read_index)
