"""The loop's inbox for other threads: a queue that wakes the loop when an item arrives.

All other threads of a node (disk, snapshots) and the signal handlers communicate with the loop only
through such a queue. Therefore, the core needs no lock.
"""

import os
from collections import deque

from metastore.base.system import WAKE_UP, open_wake_channel


class WakeQueue[T]:
    """A queue with many writers and one reader. `fileno` becomes readable when an item arrives."""

    def __init__(self) -> None:
        self._items: deque[T] = deque()
        self._reader, self._writer = open_wake_channel()

    def fileno(self) -> int:
        return self._reader

    def put(self, item: T) -> None:
        """Adds an item and wakes the reader. After `close`, no reader is woken.

        Any thread and any signal handler may call this method, because it consists of one append
        and one write."""
        self._items.append(item)
        writer = self._writer
        try:
            if writer >= 0:
                os.write(writer, WAKE_UP)
        except BlockingIOError, BrokenPipeError:  # a wake-up is pending, or the queue is closed
            pass

    def drain(self) -> list[T]:
        """Removes and returns all items that have arrived, oldest first."""
        try:
            os.read(self._reader, 256)
        except BlockingIOError:
            if not self._items:
                return []
        items: list[T] = []
        while self._items:
            items.append(self._items.popleft())
        return items

    def close(self) -> None:
        writer, self._writer = self._writer, -1
        if writer >= 0:
            reader, self._reader = self._reader, -1
            os.close(writer)
            os.close(reader)
