"""Applies requests whose operations depend on each other, with a limit of memory.

The requests are valid, and use few keys with large values. They reach both engines as committed
entries, in which they share as much as a leader allows. The engines group the entries differently,
and only one compacts physically. Their replies and their states must be equal.
"""

import random
import tracemalloc
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from pathlib import Path
from zlib import crc32

from integration.fuzzing.decoding import Finding
from integration.support.store_contents import items_of
from metastore.engines.contract import LogRecord
from metastore.engines.memory.store import MemoryStore
from metastore.engines.records import at_once
from metastore.engines.rocksdb.store import RocksStore
from metastore.engines.store import Store
from metastore.node.requests.write_requests import ENTRY_READERS_MAX
from metastore.transport.protocol import schema
from metastore.transport.protocol.operations import (
    Claim,
    Compact,
    Ending,
    ExtendedPut,
    Flag,
    LeaseGrant,
    LeaseRevoke,
    LeaseTimeToLive,
    Operation,
    SessionHeader,
    SessionOpen,
    Settle,
    SortOrder,
)
from metastore.transport.protocol.queue_keys import BODIES, ready_key
from metastore.transport.protocol.rules import KEY_BYTES_MAX

MEMORY_BYTES_MAX = 256 << 20  # that Python allocates for one group of entries
REPLY_BYTES_MAX = 17 << 20
ENTRIES = 10  # of one round
PLACE = ready_key(b"0" * 20, 0)
KEYS = (b"k/a", b"k/" + BODIES + b"0" * 20, b"k/" + PLACE, b"k/d".ljust(KEY_BYTES_MAX, b"\0"))
LEASE = SESSION = 7


class EntryFinding(Finding):
    """A finding of this part of the fuzzer."""


def _write(rng: random.Random) -> Operation:
    key, lease = rng.choice(KEYS), rng.choice((0, LEASE))
    if rng.random() < 0.15:
        return schema.delete_range(key)
    return schema.put(key, bytes(rng.choice((0, 60_000, 1_000_000, 1_000_000))), lease=lease)


def _use(rng: random.Random, revision: int) -> Callable[[int], Operation]:
    """Returns a function that makes the nth of many small operations, which can each read much."""
    key, end = rng.choice(KEYS[:3]), rng.choice((b"", b"l"))
    plain = schema.range_(key, end, limit=rng.randrange(3))
    flags, claim = Flag.PREV_KV | Flag.IF_ABSENT, Claim(b"k/", 2, LEASE, None)
    uses: list[Callable[[int], Operation]] = [
        lambda _: plain,
        lambda _: schema.filtered_range(plain, sort_order=SortOrder.DESCEND),
        lambda _: schema.range_(key, end, revision=revision),
        lambda n: schema.put(key, b"", ignore_value=True, prev_kv=n % 2 == 0),
        lambda n: plain if n else schema.delete_range(key, prev_kv=True),
        lambda _: ExtendedPut(key, b"", 0, flags, 0),
        lambda n: Settle(b"k/", PLACE, LEASE, 1 << 62, Ending.RELEASE, 0, b"") if n % 2 else claim,
        lambda _: schema.txn([schema.compare(0, 0, key, 1, end)], [plain], [plain]),
    ]
    return rng.choice(uses)


def _requests(rng: random.Random, index: int) -> Iterator[list[Operation]]:
    """Yields the requests of one entry: a write, and many uses of what it may have written."""
    write, use = _write(rng), _use(rng, rng.randint(1, 3 * index))
    uses = [use(number) for number in range(rng.choice((1, 10, 500)))]
    shape = rng.randrange(6)
    if shape == 0 or (shape == 1 and isinstance(uses[0], Claim)):
        yield [write, *uses]
    elif shape == 1:
        nested = [schema.txn((), uses[start : start + 50]) for start in range(0, len(uses), 50)]
        yield [schema.txn((), [write, *nested])]
    elif shape == 2:
        yield from ([operation] for operation in (write, *uses[:ENTRY_READERS_MAX]))
    elif shape == 3:
        yield [write]
        yield from [[SessionHeader(SESSION, index, 0), use(0)]] * len(uses)
    elif shape == 4:
        yield [write, *[LeaseTimeToLive(LEASE, True)] * len(uses)]
    else:
        yield [LeaseRevoke(LEASE), LeaseGrant(LEASE, 60), write]
        yield [Compact(index, False), *uses]


def _apply_group(store: Store, entries: Sequence[LogRecord]) -> list[int]:
    """Applies at least one of the entries, and returns the checksums of the replies."""
    tracemalloc.start()
    try:
        applied = at_once(store.apply_in_slices(entries, 100))
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    store.take_events()
    replies = [reply for entry in applied for reply in entry.replies]
    largest = max(map(len, replies))
    if peak > MEMORY_BYTES_MAX or largest > REPLY_BYTES_MAX:
        raise EntryFinding(
            f"{type(store).__name__} took {peak >> 20} MiB up to entry {store.last_applied}, "
            f"with a reply of {largest >> 20} MiB"
        )
    return list(map(crc32, replies))


def play_round(seed: str, folder: Path) -> None:
    """Applies a random log to two new stores in the folder. Raises Finding."""
    rng = random.Random(seed)
    log: list[list[list[Operation]]] = [[[LeaseGrant(LEASE, 60), SessionOpen(SESSION)]]]
    log += [list(_requests(rng, index)) for index in range(2, ENTRIES + 1)]
    entries = [
        LogRecord(1, index, 0, schema.encode_batch(list(map(schema.encode_request, requests))))
        for index, requests in enumerate(log, 1)
    ]
    outcomes = []
    group_sizes = rng.sample((1, ENTRIES), 2)
    for engine, group_size in zip((MemoryStore, RocksStore), group_sizes, strict=True):
        with closing(engine(folder / engine.__name__, node_id=1)) as store:
            store.collect_events(True)
            replies: list[int] = []
            while rest := entries[store.last_applied :]:
                replies += _apply_group(store, rest[:group_size])
                if group_size == 1:
                    store.compact_step(1_000)
            outcomes.append((replies, store.revision, items_of(store)))
    if outcomes[0] != outcomes[1]:
        raise EntryFinding("the engines have different replies or states")
