"""Compares random histories of a queue that uses all options of a message with property_model.py.

After each step, the keys of both engines must be exactly those of the model's messages, so a lost
message, a leaked key and an unused slot are found at once. The model does not know how far a claim
searches. It therefore checks each deletion of a claim, and that the last claim leaves nothing.
"""

import random
import re
from collections import defaultdict
from pathlib import Path
from typing import Any

import pytest

from integration.support.store_contents import items_of
from metastore import ops, version
from metastore.activity.queues import AttemptRecord
from metastore.client.activity.dead_letters import end_dead_letters
from metastore.client.activity.queue_control import QueueControl
from metastore.client.process.coroutine_runner import run
from metastore.client.tests.queues.property_model import Message, Model
from metastore.client.tests.queues.test_group_model import LEASES, PREFIX, Held, Replicas
from metastore.engines.tests.engines_under_test import run_internal
from metastore.transport.protocol.group_keys import (
    BACKOFF,
    BLOCKED,
    BYPASSED,
    GROUPS,
    NAMES,
    TAGS,
    Blocked,
    Group,
    Name,
    digest,
)
from metastore.transport.protocol.operations import (
    Alarm,
    Claim,
    Ending,
    Enqueue,
    ExtendedEnqueue,
    LeaderAlarm,
    LeaseGrant,
    LeaseRevoke,
    Operation,
    Settle,
    TaggedEnqueue,
)
from metastore.transport.protocol.properties import PROPERTIES, Properties
from metastore.transport.protocol.queue_keys import (
    BODIES,
    CANCELLED,
    DEAD,
    DELAYS,
    INDEX_KINDS,
    TAKEN,
    TIMED,
    dead_key,
    parse_index_key,
    public_id,
)

STEPS = 250
GROUP_NAMES = (b"", b"", b"a", b"a", b"a", b"b")
UNIQUE_NAMES = (b"", b"", b"x", b"x", b"y", b"z")
INDEX = b"index"
_ID = re.compile(rb"[0-9]{20}")


class Stored:
    """The keys of the queue, by the message to which they belong."""

    def __init__(self, replicas: Replicas) -> None:
        items, others = (items_of(store) for store in replicas.stores.values())
        assert items == others
        self.values: dict[bytes, dict[bytes, bytes]] = defaultdict(dict)  # by ID and kind
        self.places: dict[bytes, bytes] = {}  # the index key that each message has or would have
        self.blocked: dict[bytes, list[bytes]] = defaultdict(list)  # by the digest of the group
        self.groups: dict[bytes, Group] = {}
        self.names: list[Name] = []
        for key, value in items:
            self._add(key.removeprefix(PREFIX), value)

    def _add(self, key: bytes, value: bytes) -> None:
        kind, rest = key[: key.index(b"/") + 1], key.partition(b"/")[2]
        if kind == GROUPS:
            self.groups[rest] = Group.parse(value)
        elif kind == NAMES:
            self.names += [] if rest.startswith(b"~") else [Name.parse(value)]
        else:
            message_id = _ID.findall(value if kind == BLOCKED else key)[0]
            if kind == BLOCKED:
                self.blocked[rest[:22]].append(message_id)
                self.places[message_id] = Blocked.parse(value).index_key
            elif kind in INDEX_KINDS:
                kind, self.places[message_id] = INDEX, key
            assert kind not in self.values[message_id]
            self.values[message_id][kind] = value

    def slots(self, group: bytes) -> list[bytes]:
        found = self.groups.get(digest(group))
        return [parse_index_key(key).message_id for key in found.slots] if found else []

    def line(self, group: bytes) -> list[bytes]:
        return self.slots(group) + self.blocked[digest(group)]


class History:
    """Each step acts on the stores and on the model, and compares the results."""

    def __init__(self, seed: int, folder: Path) -> None:
        self.rng, self.model = random.Random(seed), Model()
        self.replicas = Replicas(folder, self.model)
        self.control = QueueControl(self.replicas, PREFIX, lambda: self.model.now_ms / 1000)
        self.claims: dict[Message, Held] = {}
        self.lost: list[tuple[Message, Held]] = []
        self.is_full = False
        # Each seed stresses another mix, so that groups and names also get long histories.
        self.steps_before_upgrade = self.rng.choice((0, 0, 60))
        self.limits = self.rng.choice(((0, 0, 1, 2, 3), (0, 1, 2, 3, 100), (2,), (0,), (0, 3, 3)))
        self.priorities = self.rng.choice(((0,), (0, 0, 0, 7, -100)))
        self.put_weight = self.rng.choice((15, 30))
        # The windows have a clock of their own, which test_group_model.py covers.
        self.clock_goes_back = self.rng.random() < 0.25
        self.send(*(LeaseGrant(lease, 60) for lease in LEASES))
        self.stored = Stored(self.replicas)

    def send(self, *operations: Operation) -> list[Any]:
        return run(self.replicas.perform(operations))

    def step(self) -> None:
        weights = {
            self.put: self.put_weight,
            self.claim: 20,
            self.settle: 30,
            self.cancel: 5,
            self.cancel_by_name: 2,
            self.retry_now: 3,
            self.end_dead_letter: 4,
            self.lose_lease: 3,
            self.succeed_late: 2,
            self.purge: 0.3,
            self.purge_group: 0.5,
            self.switch_alarm: 8 if self.is_full else 0.5,
        }
        self.steps_before_upgrade -= 1
        step_weights = (30, 30, 30, 5, 2 * self.clock_goes_back)
        self.model.now_ms += self.rng.choices((0, 1, 25, 400, -200), step_weights)[0]
        self.rng.choices(list(weights), list(weights.values()))[0]()
        self.compare()

    def any_of(self, *states: str) -> Message | None:
        found = self.model.having(*states)
        return self.rng.choice(found) if found else None

    # Sending

    def any_put(self) -> Enqueue:
        rng = self.rng
        group, name = rng.choice(GROUP_NAMES), rng.choice(UNIQUE_NAMES)
        is_extended = self.steps_before_upgrade < 0 and rng.random() < 0.8
        replaces = is_extended and bool(name) and rng.random() < 0.4
        has_window = name and not (replaces or self.clock_goes_back)
        tags = group, name, rng.choice((0, 0, 0, 150)) if has_window else 0
        times = rng.choice(((0, 0),) * 4 + ((100, 0), (0, self.model.now_ms + 50), (0, 1)))
        times = times if is_extended or not group else (0, 0)
        fields = PREFIX, rng.randbytes(4), *times, rng.choice(self.priorities), 0
        if not is_extended:
            return TaggedEnqueue(*fields, *tags) if group or name else Enqueue(*fields)
        expires_ms, limit = rng.choice((0, 0, 25, 200, 1_500)), rng.choice(self.limits)
        content = rng.choice((b"", b'{"headers":{"a":"%d"}}' % rng.randrange(99)))
        limit = limit if group else 0
        return ExtendedEnqueue(*fields, *tags, expires_ms, limit, int(replaces), content)

    def put(self) -> None:
        puts = [self.any_put() for _ in range(self.rng.choice((1, 1, 1, 5)))]
        is_txn = self.rng.random() < 0.5
        results = self.send(ops.txn([], puts)) if is_txn else self.send(*puts)
        if self.is_full:
            assert {result.reason for result in results} == {"NO_SPACE"}
            return
        places = dict(self.stored.places)
        heirs = {}
        for put, result in zip(puts, results[0].results if is_txn else results, strict=True):
            if (old := self.add(put, result)) and old.id in places:
                heirs[result.key[-20:]] = places[result.key[-20:]] = places[old.id]
        places = Stored(self.replicas).places
        for heir, old_place in heirs.items():
            # The end of an earlier message may have given a blocked heir its slot, and a new time.
            if heir in places and not self.model.messages[heir].group:
                assert parse_index_key(places[heir])[1:] == parse_index_key(old_place)[1:]

    def add(self, put: Enqueue, result: Any) -> Message | None:
        model, message_id = self.model, result.key[-20:]
        group, name = getattr(put, "group", b""), getattr(put, "unique", b"")
        due_ms = max(model.now_ms + put.delay_ms, put.at_ms)
        delayed_ms = due_ms if due_ms > model.now_ms else 0
        new = Message(message_id, put.value, put.priority, delayed_ms, group, name)
        new.has_tag, replaces = isinstance(put, TaggedEnqueue), False
        if isinstance(put, ExtendedEnqueue):
            model.has_properties, replaces = True, put.replaces
            new.limit, new.content = put.group_limit, put.content
            new.expires_ms = put.expires_ms and due_ms + put.expires_ms
        earlier = None if replaces else model.duplicate_of(name, new.expires_ms)
        assert (message_id if result.is_duplicate else None) == (earlier and earlier.id)
        return None if earlier else model.add(new, getattr(put, "unique_ms", 0), replaces=replaces)

    # Working

    def claim(self) -> None:
        if self.rng.random() < 0.2:
            self.claim_all()
        else:
            self.send_claim(self.rng.choice((1, 1, 2, 4)))

    def claim_all(self) -> None:
        while self.send_claim(250):
            self.compare()
        assert not self.claimable()

    def claimable(self) -> list[Message]:
        model = self.model
        due = filter(model.is_due, model.messages.values())
        return [one for one in due if not model.is_blocked(one)]

    def send_claim(self, count: int) -> bool:
        """Returns whether the reply tells the worker to claim again at once."""
        model, lease, before = self.model, self.rng.choice(LEASES), self.claimable()
        (claimed,) = self.send(Claim(PREFIX, count, lease, None))
        assert len(claimed.messages) <= count
        taken = [self.take(claimed, position, lease) for position in range(len(claimed.messages))]
        left = self.follow_claim(before, claimed.expired_count)
        priorities = [one.priority for one in taken]
        assert priorities == sorted(priorities, reverse=True)
        assert all(one.priority <= priority for one in left for priority in priorities)
        is_urgent = claimed.due_ms is not None and claimed.due_ms <= model.now_ms
        assert is_urgent or not self.claimable()
        return is_urgent

    def take(self, claimed: Any, position: int, lease: int) -> Message:
        model, (index_key, claims, note, body) = self.model, claimed.messages[position]
        message = model.messages[parse_index_key(index_key).message_id]
        assert model.is_due(message)
        assert not model.is_dropped(message)
        assert message.has_slot or not message.group
        assert (body, claims) == (message.body, message.claims + 1)
        assert AttemptRecord.from_note(note).attempts == message.attempts
        assert (claimed.groups[position] if claimed.groups else b"") == message.group
        self.compare_properties(
            message, claimed.properties[position] if claimed.properties else b""
        )
        model.take(message)
        self.claims[message] = Held(index_key, lease, claimed.revision)
        return message

    def follow_claim(self, claimable: list[Message], expired_count: int) -> list[Message]:
        """Checks and repeats what the claim has done with messages that it has not taken. Returns
        the claimable ones that it has not reached."""
        model, stored = self.model, Stored(self.replicas)
        ended = [one for one in model.having("waiting") if one.id not in stored.values]
        assert all(model.is_dropped(one) or one.body is None for one in ended)
        assert sum(map(model.is_dropped, ended)) == expired_count
        for message in ended:
            model.end(message)
        left = [one for one in claimable if one.state == "waiting"]
        for group in sorted(set(GROUP_NAMES)):
            for message in map(model.messages.get, stored.line(group)):
                if model.is_backing_off(message):
                    left.remove(message)
                    message.due_ms = 0
                    model.join(message)
        return left

    def settle(self, ending: Ending | None = None) -> None:
        if (message := self.any_of("taken")) is None:
            return
        rng = self.rng
        ending = rng.choice((Ending.RETRY, Ending.DONE, *Ending)) if ending is None else ending
        delay_ms = rng.choice((0, 25, 100, 900)) if ending == Ending.RETRY else 0
        is_postponed = rng.random() < 0.4
        attempts = message.attempts + message.claims - is_postponed
        note = AttemptRecord(attempts=attempts).encode()
        (result,) = self.send(Settle(PREFIX, *self.claims.pop(message), ending, delay_ms, note))
        has_body = message.body is not None
        effect = self.model.settle(message, ending, delay_ms, attempts)
        assert result
        if self.model.has_properties:
            assert result.ending == (None if effect == ending else effect)
            assert result.has_expired == (effect != ending and has_body)

    def lose_lease(self) -> None:
        lease = self.rng.choice(LEASES)
        if self.is_full:  # it would get no new lease
            return
        self.send(LeaseRevoke(lease), LeaseGrant(lease, 60))
        for message in [one for one, held in self.claims.items() if held.lease == lease]:
            self.model.lose_claim(message)
            self.lost.append((message, self.claims.pop(message)))

    def succeed_late(self) -> None:
        """Does what a consumer does whose function returns after the loss of its lease."""
        if not self.lost:
            return
        message, held = self.lost.pop(self.rng.randrange(len(self.lost)))
        assert not self.send(Settle(PREFIX, *held, Ending.DONE, 0, b""))[0]
        is_alive = version(PREFIX + dead_key(message.id, message.priority)) == 0
        self.send(ops.txn(is_alive, [ops.delete(PREFIX + BODIES + message.id)]))
        message.body = message.body if message.state == "dead" else None

    # Operating

    def cancel(self) -> None:
        if message := self.any_of(
            self.rng.choice(("waiting", "waiting", "taken", "taken", "dead"))
        ):
            running = self.steps_before_upgrade < 0 and self.rng.random() < 0.6
            self.model.has_properties |= running
            result = run(self.control.cancel(public_id(message.id), running=running))
            assert result == self.model.cancel(message, running=running)

    def cancel_by_name(self) -> None:
        if self.steps_before_upgrade >= 0:
            return
        name, running = self.rng.choice(UNIQUE_NAMES[2:]), self.rng.random() < 0.5
        self.model.has_properties = True
        expected = [self.model.cancel(one, running=running) for one in self.model.all_with(name)]
        assert run(self.control.cancel(None, unique=name, running=running)) == any(expected)

    def retry_now(self) -> None:
        if message := self.any_of("waiting"):
            is_retry = message.has_record and message.due_ms > 0
            assert run(self.control.retry_now(public_id(message.id))) == is_retry
            message.due_ms = 0 if is_retry else message.due_ms

    def end_dead_letter(self) -> None:
        if (message := self.any_of("dead")) is None:
            return
        is_requeued = not self.is_full and self.rng.random() < 0.7
        ending = end_dead_letters(self.replicas, b"", b"q", [message.id], is_requeued=is_requeued)
        assert run(ending) == 1
        (self.model.requeue if is_requeued else self.model.end)(message)

    def purge(self) -> None:
        run(self.control.purge())
        for message in self.model.having("waiting"):
            self.model.end(message)

    def purge_group(self) -> None:
        group = self.rng.choice(GROUP_NAMES[2:])
        waiting = [one for one in self.model.having("waiting") if one.group == group]
        assert run(self.control.purge_group(group)) == sum(map(self.model.cancel, waiting))

    def switch_alarm(self) -> None:
        self.is_full = not self.is_full
        for store in self.replicas.stores.values():
            run_internal(store, LeaderAlarm(Alarm.NOSPACE, self.is_full))

    # Comparing

    def compare(self) -> None:
        model, stored = self.model, Stored(self.replicas)
        self.stored = stored
        assert stored.values.keys() == model.messages.keys()
        for message in model.messages.values():
            self.compare_message(message, stored.values[message.id])
        for group in set(GROUP_NAMES):
            line = model.lines[group]
            assert stored.line(group) == [one.id for one in line]
            assert stored.slots(group) == [one.id for one in line if one.has_slot]
            if line:
                blocked_count = stored.groups[digest(group)].blocked_count
                assert blocked_count == sum(not one.has_slot for one in line)
        assert all(name.expires_ms or name.message_id in model.messages for name in stored.names)
        stores = self.replicas.stores.values()
        assert {store.has_properties for store in stores} == {model.has_properties}

    def compare_message(self, message: Message, values: dict[bytes, bytes]) -> None:
        model = self.model
        is_indexed = message.is_live and not model.is_blocked(message)
        place = self.stored.places.get(message.id, b"")
        expected = {
            BODIES: message.body is not None,
            PROPERTIES: message.content is not None,
            TAGS: message.has_tag,
            INDEX: is_indexed,
            DELAYS: is_indexed and (place.startswith(TIMED) or DELAYS in values),
            BLOCKED: model.is_blocked(message),
            BACKOFF: model.is_backing_off(message),
            BYPASSED: message.is_bypassed,
            TAKEN: message.state == "taken",
            CANCELLED: message.is_marked,
            DEAD: message.state == "dead",
        }
        assert values.keys() == {kind for kind, exists in expected.items() if exists}, message
        assert values.get(BODIES) == message.body
        self.compare_properties(message, values.get(PROPERTIES, b""))
        if place.startswith(TIMED):
            assert parse_index_key(place).due_ms == message.due_ms
        else:  # it stays due if the clock goes back
            assert message.due_ms <= model.now_ms
            message.due_ms = 0

    def compare_properties(self, message: Message, encoded: bytes) -> None:
        expected = message.expires_ms, message.limit, message.content
        assert (Properties.parse(encoded)[1:] if encoded else (0, 0, None)) == expected

    def drain(self) -> None:
        """Only work empties the groups, so a stuck one keeps its keys."""
        for _ in range(3 * STEPS):
            if not self.model.having("waiting", "taken"):
                break
            self.model.now_ms += 100
            self.claim_all()
            while self.claims:
                self.settle(Ending.DONE)
        run(end_dead_letters(self.replicas, b"", b"q", None, is_requeued=False))
        self.model.now_ms += 10**6
        while run(self.control._cancel_all([b""])):  # deletes the names whose windows have ended
            pass


def play(seed: int, folder: Path) -> None:
    history = History(seed, folder)
    try:
        for interrupt in (history.replicas.restart, history.replicas.swap_snapshots, history.drain):
            for _ in range(STEPS):
                history.step()
            interrupt()
        assert not any(map(items_of, history.replicas.stores.values()))
    finally:
        history.replicas.close()


@pytest.mark.rocksdb
@pytest.mark.parametrize(
    "seed", [*range(3), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(3, 100))]
)
def test_a_random_history_agrees_with_the_model(
    seed: int, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    try:
        play(seed, tmp_path)
    except Exception as error:
        error.add_note(f"replay: python -m pytest '{request.node.nodeid}'")
        raise
