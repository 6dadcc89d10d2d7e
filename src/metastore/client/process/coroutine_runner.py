"""Runs coroutines without an event loop.

The threaded and the asyncio client share the code for watches, scans, locks and elections. This
code consists of coroutines that call a backend. The backend of the asyncio client suspends the
coroutine while it waits. The backend of the threaded client blocks the thread and never suspends.
So `run` is a plain call of the coroutine, and `run_each` is a plain iteration.
"""

import sys
import threading
from collections.abc import AsyncGenerator, Coroutine, Generator, Iterator
from typing import Any

from metastore.client.errors import ClientMisused
from metastore.client.process.process_bound import ForkAware


def run[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Runs the coroutine. Returns its result or raises its exception. Raises RuntimeError if the
    coroutine tries to suspend."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        result: T = stop.value
        return result
    coroutine.close()
    raise RuntimeError("a coroutine of the threaded client tried to suspend")


class SharedIterator[T](ForkAware, Iterator[T]):
    """A generator that several threads can read. Each item goes to only one of them."""

    def __init__(self, generator: Generator[T]) -> None:
        super().__init__()
        self._generator = generator
        self._lock = threading.RLock()

    def _restart(self) -> None:
        self._lock = threading.RLock()

    def __next__(self) -> T:
        self._follow_fork()
        with self._lock:
            if getattr(self._generator, "gi_running", False):
                raise ClientMisused(
                    "a fork or a signal handler interrupted this iteration; start a new one"
                )
            return next(self._generator)


def run_each[T](generator: AsyncGenerator[T]) -> Iterator[T]:
    """Yields the items of the generator, and closes the generator at the end of the iteration.

    The generator must not yield from within an `async for` over another generator, because an event
    loop that runs in this thread would close the inner one when the loop ends.
    """
    return SharedIterator(_each(generator))


def _each[T](generator: AsyncGenerator[T]) -> Generator[T]:
    # At the first `anext`, a running event loop would adopt the generator and later close it.
    hooks = sys.get_asyncgen_hooks()
    try:
        sys.set_asyncgen_hooks(None, None)
        step = anext(generator)
    finally:
        sys.set_asyncgen_hooks(*hooks)
    try:
        while True:
            try:
                item = run(step)
            except StopAsyncIteration:
                return
            yield item
            step = anext(generator)
    finally:
        run(generator.aclose())
