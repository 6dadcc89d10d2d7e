"""Tracks the open iterations over the database, so that the store can end them before closing it.

If a database is closed while an iterator is open, the database stays locked in this process. The
iterator then also fails in unexpected ways. A "walk" is one OpenIterator. Any thread may read a
walk, but only one thread at a time. Only the owner closes the walks.
"""

from collections.abc import Iterator
from threading import Lock
from typing import TypeVar
from weakref import WeakSet

from metastore.engines.contract import StorageFailed

T = TypeVar("T")


class OpenIterator(Iterator[T]):
    """Yields the items of `source`. Releases `source` at its end, after an error, or when the walk
    is closed."""

    def __init__(self, source: Iterator[T]) -> None:
        self._source: Iterator[T] | None = source
        self._is_at_end = False
        self._lock = Lock()

    def __next__(self) -> T:
        """Raises StorageFailed if the walk was closed. Exceptions of the source are passed on."""
        with self._lock:
            if self._source is None:
                if self._is_at_end:
                    raise StopIteration
                raise StorageFailed("the store was closed while it was being read")
            try:
                return next(self._source)
            except BaseException as error:
                self._source = None
                self._is_at_end = isinstance(error, StopIteration)
                raise

    def close(self) -> None:
        """Releases the source. If another thread is reading an item, waits until that thread has
        finished."""
        with self._lock:
            self._source = None


class OpenIterators:
    """All walks that are still in use."""

    def __init__(self) -> None:
        self._open: WeakSet[OpenIterator[object]] = WeakSet()

    def start(self, source: Iterator[T]) -> OpenIterator[T]:
        walk = OpenIterator(source)
        self._open.add(walk)  # type: ignore[arg-type]  # a set of any walks
        return walk

    def close(self) -> None:
        for walk in list(self._open):
            walk.close()
