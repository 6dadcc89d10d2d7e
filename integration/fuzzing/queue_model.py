"""Runs random queue operations on both engines, and compares each result with a simple model.

The model is a dictionary of messages. It knows exactly how many messages a claim must return, so an
exceeded limit and a lost slot are both findings. It also knows whether a cancellation must succeed.
"""

import random
from collections import Counter
from contextlib import closing
from dataclasses import dataclass
from enum import Enum, auto
from pathlib import Path
from typing import Any

from integration.fuzzing.dependent_requests import EntryFinding
from integration.support.store_contents import items_of
from metastore.base.decoding import unpack
from metastore.engines.contract import LogRecord
from metastore.engines.memory.store import MemoryStore
from metastore.engines.rocksdb.store import RocksStore
from metastore.engines.store import Store
from metastore.engines.tests.engines_under_test import TERM
from metastore.transport.protocol import schema
from metastore.transport.protocol.operations import (
    Cancel,
    Claim,
    Ending,
    Enqueue,
    LeaseGrant,
    LeaseRevoke,
    Operation,
    Settle,
)
from metastore.transport.protocol.queue_keys import BODIES, DEAD, DELAYS, INDEX_KINDS, PAUSED, TAKEN
from metastore.transport.protocol.rules import PRIORITY_MAX, PRIORITY_MIN

STEPS = 400  # of one round
QUEUE = b"q/"
LEASES = (7, 8, 9)
PRIORITIES = (0, 0, 0, 1, PRIORITY_MIN, PRIORITY_MAX)
DELAYS_MS = (0, 0, 5, 50, 10**9)
PAUSED_SHARE = 0.2


class Phase(Enum):
    WAITING = auto()
    TAKEN = auto()
    DEAD = auto()
    DELETED = auto()


@dataclass(slots=True)
class Message:
    id: bytes
    priority: int
    due_ms: int  # 0 if the message has never been delayed
    phase: Phase = Phase.WAITING
    lease: int = 0  # this and the index key are those of the last claim
    index_key: bytes = b""


class Model:
    """Each step applies one operation to the stores and to the model. Raises EntryFinding."""

    def __init__(self, seed: str, stores: list[Store]) -> None:
        self._rng, self._stores = random.Random(seed), stores
        self._limit = self._rng.choice((1, 2, 5, 15))
        self._now_ms = 1_800_000_000_000
        self._messages: dict[bytes, Message] = {}  # by body
        self._is_paused = False
        for lease in LEASES:
            self._apply(LeaseGrant(lease, 60))

    def step(self) -> None:
        self._now_ms += self._rng.choice((0, 0, 1, 10))
        steps = (
            self._enqueue,
            self._claim,
            self._settle,
            self._cancel,
            self._kill_worker,
            self._pause_or_resume,
        )
        self._rng.choices(steps, (8, 6, 6, 4, 1, 2))[0]()
        self._check_keys()

    def _enqueue(self) -> None:
        body = b"%d" % len(self._messages)
        delay_ms, priority = self._rng.choice(DELAYS_MS), self._rng.choice(PRIORITIES)
        *_, key = self._apply(Enqueue(QUEUE, body, delay_ms, 0, priority, 0))
        due_ms = self._now_ms + delay_ms if delay_ms else 0
        self._messages[body] = Message(key.removeprefix(QUEUE + BODIES), priority, due_ms)

    def _claim(self) -> None:
        rng, taken = self._rng, len(self._in(Phase.TAKEN))
        limit = rng.choice((*[self._limit] * 8, self._limit + 2, None))  # as in a deployment
        claim = Claim(QUEUE, rng.choice((0, 1, 1, 3, 250)), rng.choice(LEASES), limit)
        due = [one.priority for one in self._in(Phase.WAITING) if one.due_ms <= self._now_ms]
        slots = claim.count if limit is None else max(0, limit - taken)
        if self._is_paused:
            limit = slots = 0
        expected = sorted(due, reverse=True)[: min(claim.count, slots)]
        *_, rows, _, free_slots = self._apply(claim)
        found = [self._messages[body].priority for *_, body in rows]
        _expect("the priorities of the claimed messages", found, expected)
        _expect("the free slots", free_slots, None if limit is None else slots - len(rows))
        for index_key, *_, body in rows:
            message = self._messages[body]
            _expect("the phase of a claimed message", message.phase, Phase.WAITING)
            message.phase, message.lease, message.index_key = Phase.TAKEN, claim.lease, index_key

    def _settle(self) -> None:
        if not (taken := self._in(Phase.TAKEN)):
            return
        message, ending = self._rng.choice(taken), self._rng.choice(list(Ending))
        delay_ms = self._rng.choice(DELAYS_MS) if ending == Ending.RETRY else 0
        self._apply(Settle(QUEUE, message.index_key, message.lease, 1 << 62, ending, delay_ms, b""))
        phases = {Ending.DONE: Phase.DELETED, Ending.DEAD: Phase.DEAD}
        message.phase = phases.get(ending, Phase.WAITING)
        if delay_ms:
            message.due_ms = self._now_ms + delay_ms

    def _cancel(self) -> None:
        if not (messages := self._in(self._rng.choice((Phase.WAITING, *Phase)))):
            return
        message = self._rng.choice(messages)
        *_, is_cancelled = self._apply(Cancel(QUEUE, message.id))
        _expect(f"the cancellation of {message}", is_cancelled, message.phase is Phase.WAITING)
        if is_cancelled:
            message.phase = Phase.DELETED

    def _pause_or_resume(self) -> None:
        self._is_paused = self._rng.random() < PAUSED_SHARE
        key = QUEUE + PAUSED
        self._apply(schema.put(key, b"") if self._is_paused else schema.delete_range(key))

    def _kill_worker(self) -> None:
        lease = self._rng.choice(LEASES)
        self._apply(LeaseRevoke(lease))
        self._apply(LeaseGrant(lease, 60))
        for message in self._in(Phase.TAKEN):
            if message.lease == lease:
                message.phase = Phase.WAITING

    def _check_keys(self) -> None:
        kinds = Counter(key.split(b"/")[1] + b"/" for key, _ in items_of(self._stores[0]))
        queued, dead = self._in(Phase.WAITING, Phase.TAKEN), len(self._in(Phase.DEAD))
        _expect("the index keys", sum(kinds[kind] for kind in INDEX_KINDS), len(queued))
        _expect("the bodies", kinds[BODIES], len(queued) + dead)
        _expect("the delays", kinds[DELAYS], sum(one.due_ms > 0 for one in queued))
        _expect("the claims", kinds[TAKEN], len(self._in(Phase.TAKEN)))
        _expect("the dead letters", kinds[DEAD], dead)

    def _in(self, *phases: Phase) -> list[Message]:
        return [one for one in self._messages.values() if one.phase in phases]

    def _apply(self, operation: Operation) -> Any:
        data = schema.encode_batch([schema.encode_request([operation])], self._now_ms)
        entry = LogRecord(TERM, self._stores[0].last_applied + 1, 0, data)
        first, second = (store.apply([entry])[0].replies for store in self._stores)
        _expect(f"the replies of the second engine to {operation}", second, first)
        results: Any = unpack(first[0])
        return results[0]


def _expect(what: str, found: object, expected: object) -> None:
    if found != expected:
        raise EntryFinding(f"{what}: found {found!r}, expected {expected!r}")


def play_round(seed: str, folder: Path) -> None:
    """Applies a random log to new stores in the folder. Raises EntryFinding."""
    with (
        closing(MemoryStore(folder / "memory", node_id=1)) as memory,
        closing(RocksStore(folder / "rocks", node_id=1)) as rocks,
    ):
        model = Model(seed, [memory, rocks])
        try:
            for _ in range(STEPS):
                model.step()
        except Exception as error:
            raise EntryFinding(f"the queue of round {seed} caused {error!r}") from error
