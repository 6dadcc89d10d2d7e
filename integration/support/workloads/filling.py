"""Quickly writes many keys to a cluster of node processes. The values are random, so they cannot be
compressed.

The value of a key follows from its number. Therefore a test can check any key.
"""

import random
from collections.abc import Iterator

from metastore import Client, ops

BATCH_KEYS = 100
BATCH_BYTES = 64 << 10
TIMEOUT_S = 60.0  # for one batch in a long queue


def key_of(number: int) -> bytes:
    return b"large/%09d" % number


def value_of(number: int, size_bytes: int) -> bytes:
    return random.Random(number).randbytes(size_bytes)


def fill(client: Client, count: int, value_bytes: int, start: int = 0) -> None:
    """Writes the keys `start` to `start + count - 1`, with several batches in flight. Raises
    BatchError if a batch fails.
    """
    with client.pipeline(window=16, timeout_s=TIMEOUT_S) as pipeline:
        for numbers in _batches(start, count, value_bytes):
            pipeline.batch([ops.put(key_of(n), value_of(n, value_bytes)) for n in numbers])


def _batches(start: int, count: int, value_bytes: int) -> Iterator[range]:
    step = max(1, min(BATCH_KEYS, BATCH_BYTES // value_bytes))
    for first in range(start, start + count, step):
        yield range(first, min(start + count, first + step))


def some_are_right(client: Client, count: int, value_bytes: int, sample: int = 200) -> None:
    """Checks the values of the first key, the last key, and `sample` random keys."""
    numbers = [0, count - 1, *random.Random(count).sample(range(count), min(sample, count))]
    for number in numbers:
        found = client.get(key_of(number))
        assert found is not None, f"key {number} is missing"
        assert found.value == value_of(number, value_bytes), f"key {number} has the wrong value"
