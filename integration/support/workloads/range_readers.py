"""Clients that each read a whole range, in a separate process. For test_big_answers.py.

Each client checks every key on arrival and keeps only the moving keys. Therefore fifty clients with
a million keys need little memory.
"""

from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from threading import Barrier
from typing import NamedTuple

from integration.support.workloads.filling import key_of
from integration.support.workloads.moving_keys import MARK, Moved
from metastore import Client, KeyValue, ResponseTooLarge
from metastore.client.arguments import prefix_range

RANGE = prefix_range(b"large/")
TIMEOUT_S = 120.0  # for one reply, which may wait for those of the other clients


class Found(NamedTuple):
    """The result of one client. `count` is the number of keys of filling.py, which arrived in order
    and without gaps.
    """

    count: int
    moved: Moved
    is_refused: bool = False


def read_by_many(endpoints: Sequence[str], clients: int, in_pages: bool) -> list[Found]:
    """Reads the range with several clients that all start at the same time."""
    together = Barrier(clients)

    def read(_: int) -> Found:
        with Client(endpoints, timeout_s=TIMEOUT_S) as client:
            client.get("who leads?")
            together.wait()
            if in_pages:
                return look_through(client.scan(*RANGE))
            try:
                return look_through(client.range(*RANGE).items)
            except ResponseTooLarge:
                return Found(0, {}, is_refused=True)

    with ThreadPoolExecutor(clients) as threads:
        return list(threads.map(read, range(clients)))


def look_through(items: Iterable[KeyValue]) -> Found:
    count, last, moved = 0, b"", Moved()
    for item in items:
        key = item.key
        assert key > last, f"{key!r} came after {last!r}"
        last = key
        if MARK in key:
            moved[key] = item.mod_revision
        else:
            assert key == key_of(count), f"{key!r} came in place of key {count}"
            count += 1
    return Found(count, moved)
