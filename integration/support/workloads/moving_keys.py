"""Keys that move between the keys of filling.py, so that each revision contains different keys.

For test_big_answers.py. Each transaction deletes one key and puts another one. A reader that
combines parts of different revisions therefore misses a key or sees one twice. The newest put in a
result shows the revision of the result. The acknowledged writes show which keys existed at that
revision.
"""

import threading
from collections import deque

from integration.support.workloads.filling import key_of
from metastore import Client, ops

Moved = dict[bytes, int]  # key -> revision of its put
LIVING = 20  # keys that one mover has at a time
STRIDE = 7919  # a prime, so that the next key is far away
MARK = b"/moved/"  # only moving keys contain it


class Mover(threading.Thread):
    """A thread that writes moving keys. `failure` is the exception that ended the thread."""

    def __init__(self, client: Client, number: int, key_count: int) -> None:
        super().__init__(name=f"mover {number}", daemon=True)
        self.steps: list[tuple[int, bytes, bytes]] = []  # (revision, put, deleted or b"")
        self.failure: Exception | None = None
        self._client = client
        self._number = number
        self._key_count = key_count
        self._stopping = threading.Event()

    def run(self) -> None:
        living: deque[bytes] = deque()
        try:
            while not self._stopping.is_set():
                step = len(self.steps)
                place = key_of(step * STRIDE % self._key_count)
                put = place + MARK + b"%d/%d" % (self._number, step)
                gone = living.popleft() if len(living) == LIVING else b""
                living.append(put)
                deletes = [ops.delete(gone)] if gone else []
                done = self._client.txn((), [*deletes, ops.put(put, b"here")])
                self.steps.append((done.revision, put, gone))
        except Exception as error:
            self.failure = error

    def stop(self) -> None:
        self._stopping.set()
        self.join()


def moved_at(movers: list[Mover], revision: int) -> Moved:
    """Returns the moving keys that existed at the revision."""
    living: Moved = {}
    for mover in movers:
        for at, put, gone in mover.steps:
            if at > revision:
                break
            living.pop(gone, None)
            living[put] = at
    return living
