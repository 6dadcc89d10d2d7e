"""Compares random histories of a queue with groups and unique names with group_model.py.

The client's own code purges, requeues and lists. Each request is applied to a store of each engine,
and the stores are restarted and replaced by snapshots in between.
"""

import random
from collections.abc import Iterator, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from integration.support.store_contents import items_of
from metastore import ops, version
from metastore.activity.messages import MESSAGE_STATES
from metastore.activity.names import decode_name
from metastore.activity.queue_listing import QueueInfo, read_queues
from metastore.activity.queues import queue_prefix
from metastore.client.activity.dead_letters import end_dead_letters
from metastore.client.activity.queue_control import QueueControl
from metastore.client.activity.queue_lookup import Cursor, QueueLookup
from metastore.client.activity.reading import RequestReader
from metastore.client.process.coroutine_runner import run
from metastore.client.results import decode_result
from metastore.client.tests.queues.group_model import WAITING, Message, Model
from metastore.engines.tests.engines_under_test import (
    ENGINES,
    apply_data,
    digest_of,
    install,
    save,
)
from metastore.transport.protocol import schema
from metastore.transport.protocol.group_keys import Name
from metastore.transport.protocol.operations import (
    Claim,
    Ending,
    LeaseGrant,
    LeaseRevoke,
    Operation,
    Settle,
    is_read_only,
)
from metastore.transport.protocol.queue_keys import (
    BODIES,
    DELAYS,
    INDEX_KINDS,
    TAKEN,
    dead_key,
    parse_index_key,
    public_id,
    ready_key,
    stored_id,
)

STEPS = 300
PREFIX = queue_prefix(b"", b"q")
LEASES = (7, 8, 9)
GROUPS = (None, b"a", b"a", b"a", b"b", b"~/#ready/ \n\xff", b"g" * 256)
NAMES = (None, None, None, b"a", b"a", b"~", b"n" * 256)


class Replicas:
    """A store of each engine, as the `Requests` of a client."""

    def __init__(self, folder: Path, model: Model) -> None:
        self._folder, self._model, self._generation = folder, model, 0
        self.stores = {engine: self._open(engine) for engine in ("memory", "rocksdb")}

    def _open(self, engine: str) -> Any:
        return ENGINES[engine](self._folder / f"{engine}-{self._generation}", node_id=1)

    async def perform(self, operations: Sequence[Operation]) -> list[Any]:
        request, stores = schema.encode_request(operations), self.stores.values()
        if is_read_only(operations):
            first, second = (store.read(request) for store in stores)
        else:
            now_ms = self._model.now_ms if any(one.needs_time for one in operations) else None
            data = schema.encode_batch([request], now_ms)
            (first,), (second,) = (apply_data(store, data) for store in stores)
        results = schema.decode_results(operations, first)
        assert results == schema.decode_results(operations, second)
        assert not any(store.repeated_changes for store in stores)
        return list(map(decode_result, operations, results, strict=True))

    def restart(self) -> None:
        save(self.stores["memory"])  # without a node, it has no log to replay
        self.close()
        self.stores = {engine: self._open(engine) for engine in self.stores}

    def swap_snapshots(self) -> None:
        self._generation += 1
        fresh = {engine: self._open(engine) for engine in self.stores}
        for source, target in zip(self.stores.values(), reversed(fresh.values()), strict=True):
            install(source, target, self._folder / "received")
        self.close()
        self.stores = fresh
        assert len({digest_of(store).value for store in fresh.values()}) == 1

    def close(self) -> None:
        for store in self.stores.values():
            store.close()


class Held(NamedTuple):
    index_key: bytes
    lease: int
    token: int


class History:
    """Each step acts on the stores and on the model, and compares the results."""

    def __init__(self, seed: int, model: Model, replicas: Replicas) -> None:
        self.rng, self.model, self.replicas = random.Random(seed), model, replicas
        self.control = QueueControl(replicas, PREFIX, lambda: (model.now_ms + 0.5) / 1000)
        self.lookup = QueueLookup(replicas, PREFIX, lambda: (model.now_ms + 0.5) / 1000)
        self.claims: dict[Message, Held] = {}
        self.lost: list[tuple[Message, Held]] = []
        self.tokens: dict[bytes, int] = {}  # the last one of each group
        self.send(*(LeaseGrant(lease, 60) for lease in LEASES))

    def send(self, *operations: Operation) -> list[Any]:
        return run(self.replicas.perform(operations))

    def step(self) -> None:
        weights = {
            self.put: 30,
            self.claim: 20,
            self.settle: 25,
            self.cancel: 6,
            self.retry_now: 2,
            self.end_dead_letter: 6,
            self.lose_lease: 4,
            self.succeed_late: 3,
            self.purge: 0.7,
            self.purge_group: 1,
            self.purge_with_plain_deletes: 0.7,
            self.end_dead_letter_ignoring_its_tag: 2,
            self.compare_listings: 3,
        }
        self.model.tick(self.rng.choices((0, 1, 30, 400, -200), (30, 30, 30, 4, 1))[0])
        self.rng.choices(list(weights), list(weights.values()))[0]()
        if self.model.messages:
            self.compare(self.rng.choice(list(self.model.messages.values())[-15:]))

    def any_of(self, *states: str) -> Message | None:
        found = self.model.having(*states)
        return self.rng.choice(found) if found else None

    def put(self) -> None:
        rng, model = self.rng, self.model
        puts = []
        for _ in range(rng.choice((1, 1, 4))):
            group, name = rng.choice(GROUPS), rng.choice(NAMES)
            window_s = rng.choice((None, None, 0.125, 1)) if name else None
            delay_s = None if group else rng.choice((None, 0.125))
            options = {"group": group, "unique": name, "unique_for_s": window_s, "delay_s": delay_s}
            puts.append(options | {"priority": rng.choice((0, 0, 0, 7, -100))})
        operations = [ops.enqueue("q", "body", **options) for options in puts]
        if rng.random() < 0.5:
            results = self.send(*operations)
        else:
            results = self.send(ops.txn([], operations))[0].results
        for options, result in zip(puts, results, strict=True):
            message_id, name = public_id(result.key[-20:]), options["unique"]
            assert (message_id if result.is_duplicate else None) in model.allowed_duplicates(name)
            if not result.is_duplicate:
                state = "delayed" if options["delay_s"] else "ready"
                new = Message(
                    message_id, options["group"], options["priority"], state, model.now_ms
                )
                new.due_ms = model.now_ms + 125
                new.window_ms = int(1000 * (options["unique_for_s"] or 0))
                model.add(new, name)

    def claim(self) -> None:
        """The model does not know the order among equal priorities. A message without a body could
        therefore be dropped or not, unless the claims take everything."""
        self.model.begin_claim()
        ready = self.model.having("ready")
        if not all(one.has_body for one in ready) or self.rng.random() < 0.2:
            self.claim_all()
            return
        count = self.rng.choice((1, 1, 2))
        taken, _ = self.send_claim(count)
        highest = sorted((one.priority for one in ready), reverse=True)[:count]
        assert [one.priority for one in taken] == highest

    def claim_all(self) -> None:
        self.model.begin_claim()
        self.model.drop_bodiless()
        while self.send_claim(250)[1]:
            pass
        assert not self.model.having("ready")

    def send_claim(self, count: int) -> tuple[list[Message], bool]:
        lease = self.rng.choice(LEASES)
        (claimed,) = self.send(Claim(PREFIX, count, lease, None))
        taken = []
        for position, (index_key, *_) in enumerate(claimed.messages):
            message = self.model.messages[public_id(parse_index_key(index_key).message_id)]
            assert (message.state, message.has_body) == ("ready", True)
            assert (claimed.groups[position] if claimed.groups else b"") == (message.group or b"")
            if message.group:
                assert claimed.revision > self.tokens.get(message.group, 0)
                self.tokens[message.group] = claimed.revision
            message.state, self.claims[message] = "taken", Held(index_key, lease, claimed.revision)
            taken.append(message)
        return taken, claimed.due_ms is not None and claimed.due_ms <= claimed.now_ms

    def settle(self, ending: Ending | None = None) -> None:
        if (message := self.any_of("taken")) is None:
            return
        ending = self.rng.choice((Ending.DONE, *Ending)) if ending is None else ending
        delay_ms = self.rng.choice((0, 100, 900)) if ending == Ending.RETRY else 0
        assert self.send(Settle(PREFIX, *self.claims.pop(message), ending, delay_ms, b"no"))[0]
        if ending == Ending.DONE or not message.has_body:
            self.model.end(message)
        elif ending == Ending.DEAD:
            self.model.end(message, "dead")
        else:
            message.state = "delayed" if delay_ms else "ready"
            message.due_ms = self.model.now_ms + delay_ms
            message.has_failed |= ending == Ending.RETRY

    def cancel(self) -> None:
        message = self.any_of(*self.rng.choice((WAITING, ("taken", "dead", "gone", "purged"))))
        # Cancel ignores a message that has neither a body nor a tag.
        if message is not None and (message.has_body or message.group):
            assert run(self.control.cancel(message.id)) == self.model.cancel(message)

    def retry_now(self) -> None:
        if message := self.any_of("delayed"):
            assert run(self.control.retry_now(message.id)) == message.has_failed
            message.state = "ready" if message.has_failed else "delayed"

    def end_dead_letter(self) -> None:
        if (message := self.any_of("dead", self.rng.choice(("dead", "blocked")))) is None:
            return
        is_requeued, ids = self.rng.random() < 0.7, [stored_id(message.id)]
        count = run(end_dead_letters(self.replicas, b"", b"q", ids, is_requeued=is_requeued))
        assert count == (message.state == "dead")
        if count and is_requeued:
            self.model.requeue(message)
        elif count:
            message.state = "gone"

    def lose_lease(self) -> None:
        lease = self.rng.choice(LEASES)
        self.send(LeaseRevoke(lease), LeaseGrant(lease, 60))
        for message in [one for one, held in self.claims.items() if held.lease == lease]:
            message.state, message.blocks_name = "ready", False
            self.lost.append((message, self.claims.pop(message)))

    def succeed_late(self) -> None:
        """Does what a consumer does whose function returns after the loss of its lease."""
        if not self.lost:
            return
        message, held = self.lost.pop(self.rng.randrange(len(self.lost)))
        message_id = stored_id(message.id)
        assert not self.send(Settle(PREFIX, *held, Ending.DONE, 0, b""))[0]
        is_alive = version(PREFIX + dead_key(message_id, message.priority)) == 0
        self.send(ops.txn(is_alive, [ops.delete(PREFIX + BODIES + message_id)]))
        message.has_body &= message.state == "dead"

    def purge(self) -> None:
        waiting = self.model.having(*WAITING, "purged")
        counted = [one for one in waiting if one.state != "purged"]
        assert sum(one.has_body for one in counted) <= run(self.control.purge()) <= len(counted)
        for message in waiting:
            self.model.end(message)

    def purge_group(self) -> None:
        name = self.rng.choice(GROUPS[1:])
        waiting = [one for one in self.model.groups[name] if one.state != "taken"]
        expected = sum(self.model.cancel(one) for one in reversed(waiting))
        assert run(self.control.purge_group(name)) == expected

    def purge_with_plain_deletes(self) -> None:
        """Stored logs can contain such purges, and any client can delete keys."""
        keys = {key.removeprefix(PREFIX) for key in self.stored_keys()}
        for key in sorted(keys):
            if key.startswith(INDEX_KINDS) and TAKEN + key not in keys:
                message_id = parse_index_key(key).message_id
                deleted = (key, BODIES + message_id, DELAYS + message_id)
                self.send(ops.txn([], [ops.delete(PREFIX + one) for one in deleted]))
        for message in self.model.having("ready", "delayed"):
            message.state = "purged" if message.group else "gone"

    def end_dead_letter_ignoring_its_tag(self) -> None:
        """A requeued message joins its group only at the next claim."""
        if (message := self.any_of("dead")) is None:
            return
        self.claim_all()
        message_id = stored_id(message.id)
        if is_requeued := self.rng.random() < 0.7:
            index_key = ready_key(message_id, self.model.now_ms, message.priority)
            change = ops.put(PREFIX + index_key, "0")
        else:
            change = ops.delete(PREFIX + BODIES + message_id)
        self.send(
            ops.txn([], [ops.delete(PREFIX + dead_key(message_id, message.priority)), change])
        )
        if is_requeued:
            self.model.requeue(message)
            self.claim_all()
        else:
            message.state = "gone"

    def compare(self, message: Message) -> None:
        found = run(self.lookup.message(message.id))
        assert (found and found.state) == self.model.shown_state(message)
        if found:
            assert found.group == (message.group and message.group.decode(errors="surrogateescape"))
            assert found.blocked_count == self.model.blocked_behind(message)

    def compare_listings(self) -> None:
        model = self.model
        for state in MESSAGE_STATES:
            cursor, listed = Cursor(state), []
            while cursor is not None:
                page, cursor = run(self.lookup.page(cursor, 7))
                listed += [model.messages[one.id] for one in page]
            expected = [one for one in model.messages.values() if model.shown_state(one) == state]
            assert sorted(listed, key=lambda one: int(one.id)) == expected
            for group in model.groups.values() if state == "blocked" else ():
                assert [one for one in listed if one in group] == [
                    one for one in group[1:] if one.has_body
                ]
        now = datetime.fromtimestamp(model.now_ms / 1000, UTC)
        (info,) = run(read_queues(RequestReader(self.replicas), b"", [b"q"], now))
        assert info.blocked_count == len(model.having("blocked"))
        since = [group[1].joined_ms for group in model.groups.values() if len(group) > 1]
        since_ms = info.blocked_since and round(1000 * info.blocked_since.timestamp())
        assert since_ms == min(since, default=None)
        self.compare_groups(info)

    def compare_groups(self, info: QueueInfo) -> None:
        model, expected, states = self.model, {}, {}
        for name in GROUPS[1:]:
            members = model.groups[name]
            assert run(self.lookup.count(name)) == len(members)
            for state in MESSAGE_STATES:
                page, _ = run(self.lookup.page(Cursor(state, group=name), 500))
                own = (one for one in model.messages.values() if one.group == name)
                ids = {one.id for one in own if model.shown_state(one) == state}
                assert {one.id for one in page} == ids
            if members:
                expected[decode_name(name)] = members[0].id, len(members) - 1
            if len(members) > 1:  # the search reads no bodies
                states[decode_name(name)] = model.shown_state(replace(members[0], has_body=True))
        found, _ = run(self.lookup.groups(b""))
        assert {one.name: (one.first_id, one.blocked_count) for one in found} == expected
        assert {one.name: one.first_state for one in info.blocked_groups} == states

    def stored_keys(self) -> list[bytes]:
        return [key for key, _ in items_of(self.replicas.stores["memory"])]

    def leaked_keys(self) -> list[bytes]:
        """Omits a known leftover of a purge with plain deletes: a name, which rejects nothing."""
        messages = self.model.messages.values()
        kept = {Name(stored_id(one.id), 0).encode() for one in messages if one.keeps_name}
        stored = items_of(self.replicas.stores["memory"])
        return [key for key, value in stored if value not in kept]

    def drain(self) -> None:
        """Only work empties the groups, so a stuck one keeps its keys."""
        for message in self.model.having("purged"):
            assert run(self.control.cancel(message.id)) == self.model.cancel(message)
        while self.model.having(*WAITING, "taken"):
            self.model.tick(1000)
            self.claim_all()
            while self.claims:
                self.settle(Ending.DONE)
        run(end_dead_letters(self.replicas, b"", b"q", None, is_requeued=False))
        assert run(self.control.purge()) == 0  # removes the tags that old clients have left
        self.model.tick(10**6)
        for _ in range(STEPS // 10):  # each put deletes a few expired names
            (result,) = self.send(ops.enqueue("q", "", unique="last"))
        assert run(self.control.cancel(result.key[-20:].decode()))


@pytest.fixture
def history(seed: int, tmp_path: Path) -> Iterator[History]:
    model = Model()
    replicas = Replicas(tmp_path, model)
    yield History(seed, model, replicas)
    replicas.close()


@pytest.mark.rocksdb
@pytest.mark.parametrize(
    "seed", [*range(4), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(4, 100))]
)
def test_a_random_history_agrees_with_the_model(history: History) -> None:
    for interruption in (history.replicas.restart, history.replicas.swap_snapshots, history.drain):
        for _ in range(STEPS):
            history.step()
        interruption()
    assert history.leaked_keys() == []
