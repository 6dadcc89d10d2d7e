"""Overwrites the internal keys of rate limits and queues, and runs the operations that read them.

Any client with write access can put anything into these keys. The forged keys and values are
mutations of valid ones, because random bytes would only reach the first check of a parser. After
each sequence, both engines write a snapshot and load the snapshot of the other. All replicas must
return the same replies and have the same digest, and no key may change twice in one revision.
"""

import random
import re
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from unittest.mock import patch

from integration.fuzzing.dependent_requests import EntryFinding
from integration.support.store_contents import items_of
from metastore.engines.contract import LogRecord
from metastore.engines.memory.store import MemoryStore
from metastore.engines.records import at_once
from metastore.engines.rocksdb.store import RocksStore
from metastore.engines.store import Store
from metastore.engines.tests.engines_under_test import TERM, digest_of, install
from metastore.transport.protocol import rules, schema
from metastore.transport.protocol.operations import (
    Add,
    Cancel,
    Claim,
    Compact,
    Ending,
    Enqueue,
    ExtendedCancel,
    ExtendedEnqueue,
    ExtendedPut,
    Flag,
    Hit,
    LeaseGrant,
    LeaseRevoke,
    Operation,
    Requeue,
    Settle,
    TaggedEnqueue,
)
from metastore.transport.protocol.queue_keys import BODIES, NO_ATTEMPTS, RANK_DIGITS, TAKEN
from metastore.transport.protocol.rules import (
    GROUP_LIMIT_MAX,
    PRIORITY_MAX,
    PRIORITY_MIN,
    TIME_MS_MAX,
)

SEQUENCES, ENTRIES = 3, 60  # of one round, and of one sequence
LEASE = 7
# Some prefixes lie inside the keys of others, so that one key has a meaning for both.
QUEUES = (b"q/", b"q/", b"q/", b"q/taken/", b"q/ready/")
PRIORITIES = (0, 0, 1, PRIORITY_MIN, PRIORITY_MAX)
LIMITS = (b"l/", b"l/", b"l/", b"l/~", b"q/ready/")
NAMES = (b"a", b"a", b"b", b"n" * 256)
COUNTERS = {prefix + name: (prefix, name) for prefix in LIMITS for name in NAMES}
NOTES = (b"", b"note", b"7 7", NO_ATTEMPTS)
LARGE_BYTES = 1_400_000
_NUMBER = re.compile(rb"\d{1,30}")
_PLACE = re.compile(rb"(.*)((?:ready|timed|due)/[\d-]{40})", re.DOTALL)


class Forger:
    """Draws operations that fit the current keys of a store."""

    def __init__(self, seed: str) -> None:
        self.rng = random.Random(seed)
        self.now_ms = 1_800_000_000_000
        # Until the first operation of cluster version 3, the state machine follows other rules.
        self.extended_share = self.rng.choice((0, 0.02, 0.6, 0.6, 0.6))

    def request(self, store: Store) -> list[Operation]:
        rng = self.rng
        step_ms = rng.choice((0, 1, 400, 1_200, 1_200, 5_000, -1_000))
        self.now_ms += rng.choice((-1, 1)) * 86_400_000 if rng.random() < 0.02 else step_ms
        items = items_of(store)
        operations: list[Operation] = []
        for _ in range(rng.choice((1, 1, 3, 12))):
            is_forged = items and rng.random() < 0.35
            operations += self._forgery(items) if is_forged else self._use(store, items)
        return operations

    def _forgery(self, items: list[tuple[bytes, bytes]]) -> Iterator[Operation]:
        rng = self.rng
        counters = [item for item in items if item[0] in COUNTERS]
        key, value = rng.choice(counters if counters and rng.random() < 0.4 else items)
        kind, lease = rng.randrange(8), rng.choice((0, 0, LEASE))
        if kind == 0:
            yield schema.delete_range(key)
        elif kind == 1:
            yield schema.put(self._mutated(key)[:5_000] or key, value, lease=lease)
        elif kind == 2:
            yield schema.put(key, rng.choice(items)[1], lease=lease)
        elif kind == 3 and (place := _PLACE.fullmatch(key)):
            yield schema.put(place[1] + TAKEN + place[2], b"", lease=lease)
        else:
            yield schema.put(key, self._mutated(value), lease=lease)
        if key in COUNTERS:  # otherwise, a hit on another counter often deletes the forgery unread
            yield Hit(*COUNTERS[key], 1, 1_000, rng.choice((None, 1 << 62)), 100, 0)

    def _mutated(self, data: bytes) -> bytes:
        rng = self.rng
        kind = rng.randrange(40)
        if kind == 0:
            return data[:100].ljust(LARGE_BYTES, rng.choice((b"9", b" ")))
        if kind < 3:
            return data[: rng.randrange(len(data) + 1)]
        if kind < 5:
            return data[:100] + rng.choice((b"\0", b"\xff", b"~", b" 1", b"\n"))
        # Most parsers check how their numbers relate, so one boundary often replaces several.
        boundaries = (self._boundary(), self._boundary(), 0)

        def replace(number: re.Match[bytes]) -> bytes:
            if rng.random() < 0.25:
                return number[0]
            if len(number[0]) == RANK_DIGITS and rng.random() < 0.7:
                return rng.choice((b"000", b"201", b"999"))
            width = len(number[0]) if number[0].startswith(b"0") else 0
            return b"%0*d" % (width, rng.choice(boundaries))

        return _NUMBER.sub(replace, data[:1_000])

    def _boundary(self) -> int:
        rng = self.rng
        powers = (10 ** rng.choice((15, 16, 16, 16, 18, 19, 20)), 1 << rng.choice((63, 64)))
        return rng.choice((*powers, powers[0], self.now_ms, 1)) + rng.choice((-1, -1, 0, 1))

    def _use(self, store: Store, items: list[tuple[bytes, bytes]]) -> Iterator[Operation]:
        rng = self.rng
        kind, queue, lease = rng.randrange(32), rng.choice(QUEUES), rng.choice((0, LEASE))
        duration_ms = rng.choice((1, 1_000, 1_000, 1_000, 10_000, TIME_MS_MAX))
        places = [place for key, _ in items if (place := _PLACE.fullmatch(key))]
        if kind < 9:
            amount, limit = rng.choice((0, 1, 1, (1 << 63) - 1)), rng.choice((None, 5, 1 << 62))
            counters_max = rng.choice((2, 100, 100))
            yield Hit(
                rng.choice(LIMITS), rng.choice(NAMES), amount, duration_ms, limit, counters_max, 0
            )
        elif kind < 11 or 24 <= kind < 27:
            delay_ms = rng.choice((0, 0, duration_ms))
            for priority in rng.choices(PRIORITIES, k=rng.choice((1, 1, 12))):
                yield self._enqueue(queue, delay_ms, priority, duration_ms)
        elif kind < 14 or 27 <= kind < 29:
            yield Claim(
                queue, rng.choice((0, 1, 3, 250)), lease, rng.choice((None, None, 1, 5, 10_000))
            )
        elif (kind < 18 or kind == 29) and places:
            prefix, place = rng.choice(places).groups()
            prefix, ending = prefix.removesuffix(TAKEN), rng.choice(list(Ending))
            delay_ms, note = rng.choice((0, duration_ms)), rng.choice(NOTES)
            yield Settle(prefix, place, lease, 1 << 62, ending, delay_ms, note)
        elif kind == 18 and items:
            key = rng.choice(items)[0]
            sequential = ExtendedPut(key[:-20] or key, b"", 0, Flag.SEQUENTIAL, 0)
            yield rng.choice((Add(key, rng.choice((1, -(1 << 63))), 0), sequential))
        elif kind >= 22 and (bodies := [key for key, _ in items if BODIES in key]):
            prefix, _, message_id = rng.choice(bodies).rpartition(BODIES)
            yield self._cancel_or_requeue(prefix, message_id[: rules.SEQUENCE_DIGITS])
        elif kind >= 20:
            revision = rng.choice((0, store.revision, max(1, store.revision - rng.randrange(20))))
            flags = {"count_only": rng.random() < 0.5, "no_count": rng.random() < 0.3}
            read = schema.range_(b"l", b"r", limit=rng.randrange(3), revision=revision, **flags)
            write = rng.choice((schema.put(b"m", b""), schema.delete_range(b"l/", b"l/~")))
            yield schema.txn([], [write, read, read])
        elif rng.random() < 0.5:
            yield Compact(max(1, store.revision - rng.randrange(20)), rng.random() < 0.5)
        else:
            yield from (LeaseRevoke(LEASE), LeaseGrant(LEASE, 60))

    def _enqueue(self, queue: bytes, delay_ms: int, priority: int, window_ms: int) -> Operation:
        rng = self.rng
        group, name = rng.choice((b"", *NAMES)), rng.choice((b"", b"", b"", *NAMES))
        if rng.random() < 0.25:
            return Enqueue(queue, b"body", delay_ms, 0, priority, 0)
        if rng.random() < self.extended_share:
            replaces = int(bool(name) and rng.random() < 0.5)
            tags = group, name, 0 if replaces else rng.choice((0, window_ms))
            limit = rng.choice((0, 1, 2, 3, GROUP_LIMIT_MAX)) if group else 0
            expires_ms, content = rng.choice((0, 0, 1, 2_000, TIME_MS_MAX)), rng.choice(NOTES)
            fields = queue, b"body", delay_ms, 0, priority, 0, *tags
            return ExtendedEnqueue(*fields, expires_ms, limit, replaces, content)
        delay_ms, window_ms = 0 if group else delay_ms, rng.choice((0, window_ms))
        return TaggedEnqueue(queue, b"body", delay_ms, 0, priority, 0, group, name, window_ms)

    def _cancel_or_requeue(self, queue: bytes, message_id: bytes) -> Operation:
        rng = self.rng
        if rng.random() < self.extended_share:
            target = rng.choice(((message_id, b""), (b"", rng.choice(NAMES))))
            return ExtendedCancel(queue, *target, rng.randrange(2))
        return rng.choice((Cancel, Cancel, Requeue))(queue, message_id)


def play_round(seed: str, folder: Path) -> None:
    """Applies a random log to new stores in the folder. Raises EntryFinding."""
    try:
        with ExitStack() as stack:
            # With a low limit, the results also show whether all replicas count the same work.
            forger = Forger(seed)
            work_max = forger.rng.choice((rules.WORK_MAX, 160_000, 2_400_000))
            stack.enter_context(patch.object(rules, "WORK_MAX", work_max))
            _play(forger, folder, stack)
    except EntryFinding:
        raise
    except Exception as error:
        raise EntryFinding(f"forged keys of round {seed} caused {error!r}") from error


def _play(forger: Forger, folder: Path, stack: ExitStack) -> None:
    def new_store(engine: type[MemoryStore | RocksStore], name: str) -> Store:
        return stack.enter_context(closing(engine(folder / name, node_id=1)))

    memory, rocks = new_store(MemoryStore, "memory"), new_store(RocksStore, "rocks")
    replicas = [memory, rocks]
    loaders = [new_store(RocksStore, "from-memory"), new_store(MemoryStore, "from-rocks")]
    _apply(replicas, [LeaseGrant(LEASE, 60)], forger)
    for _ in range(SEQUENCES):
        for _ in range(ENTRIES):
            _apply(replicas, forger.request(memory), forger)
        for source, target in zip((memory, rocks), loaders, strict=True):
            install(source, target, folder / "received")
        replicas = [memory, rocks, *loaders]  # a loaded state must also behave like the original
        if len({digest_of(store).value for store in replicas}) != 1:
            raise EntryFinding("the replicas have different digests after forged keys")


def _apply(replicas: list[Store], operations: list[Operation], forger: Forger) -> None:
    data = schema.encode_batch([schema.encode_request(operations)], forger.now_ms)
    replies = set()
    for store in replicas:
        entry = LogRecord(TERM, store.last_applied + 1, 0, data)
        (applied,) = at_once(store.apply_in_slices([entry], forger.rng.choice((1, 500, 500))))
        replies.add(tuple(applied.replies))
        if store.repeated_changes:
            raise EntryFinding(f"a key changed twice in one revision: {operations!r:.600}")
        if forger.rng.random() < 0.3:
            store.compact_step(20)
    if len(replies) != 1:
        raise EntryFinding(f"the replicas have different replies to {operations!r:.600}")
