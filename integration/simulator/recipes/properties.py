"""The recipe "properties": messages with headers, an expiry, a group limit or a replacement.

It has a queue and a ledger of its own, because these messages may vanish for reasons that
ledger.py would report as a loss.
"""

import asyncio
import math
from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, field
from random import Random
from typing import Any

from integration.simulator.recipes.ledger import CLOCK_RESOLUTION_S, Ledger
from integration.simulator.simulation import Violation
from metastore.activity.queues import queue_prefix
from metastore.client.errors import Unavailable
from metastore.client.queues.async_queue import AsyncQueue
from metastore.client.queues.message import AsyncQueueMessage
from metastore.transport.protocol import group_keys, queue_keys, versions
from metastore.transport.protocol.group_keys import Blocked, Group, Tag
from metastore.transport.protocol.properties import PROPERTIES, Properties
from metastore.transport.protocol.queue_keys import parse_index_key, stored_id
from metastore.transport.protocol.rules import KEYS_PER_REVISION

QUEUE = "properties"
PREFIX = queue_prefix(b"", QUEUE.encode())
GROUP_LIMITS = {None: None, "ordered": None, "limited": 2}
ATTEMPTS_MAX = 2  # of the sender
CANCELLED_SHARE = 0.25  # of the messages


@dataclass(slots=True)
class Sent:
    """A put with any outcome, and what is known about its message."""

    name: str | None
    expires_s: float | None
    message_id: int = 0  # 0 until the put is acknowledged
    ended_at: float = math.inf  # from when it has certainly expired, or is certainly cancelled
    may_have_ended: bool = False  # a cancellation or a `done` was sent
    has_failed: bool = False


@dataclass(slots=True)
class PropertyLedger:
    """The methods raise Violation."""

    ledger: Ledger  # which checks the holders of each group
    sent: dict[str, Sent] = field(default_factory=dict)  # by the body
    cancelled_names: set[str] = field(default_factory=set)

    def on_taken(self, message: AsyncQueueMessage, asked_at: float) -> None:
        sent, token = self.sent[message.text], message.fencing_token
        replacements = (one.message_id for one in self._with_name(sent.name))
        mistakes = {
            "has other headers": message.headers != {"body": message.text},
            "has too many attempts": message.attempts > ATTEMPTS_MAX,
            "was started after its expiry or cancellation": asked_at > sent.ended_at,
            "was started after its replacement": any(
                int(message.id) < later and later // KEYS_PER_REVISION < token
                for later in replacements
            ),
        }
        for mistake, is_made in mistakes.items():
            if is_made:
                raise Violation(f"the message {message.text} {mistake}: {sent}")
        if (group := message.group) is not None:
            limit = GROUP_LIMITS[group] or 1
            self.ledger.on_held(f"the group {group}", token, lambda: message.is_held, limit)

    def check_stored(self, values: Mapping[bytes, bytes]) -> None:
        """`values` are those of the queue's keys at the end, without its prefix."""
        _check_slots(values)
        _check_no_key_is_left(values)
        for text, sent in self.sent.items():
            # A put without a reply may have replaced it, too.
            others = (one for one in self._with_name(sent.name) if one is not sent)
            is_replaced = any(not 0 < one.message_id < sent.message_id for one in others)
            is_cancelled = sent.may_have_ended or sent.name in self.cancelled_names
            may_be_gone = is_replaced or is_cancelled or (sent.expires_s and not sent.has_failed)
            body = queue_keys.BODIES + stored_id(str(sent.message_id))
            if sent.message_id and not may_be_gone and body not in values:
                raise Violation(f"the message {text} is lost: {sent}")

    def _with_name(self, name: str | None) -> list[Sent]:
        return [one for one in self.sent.values() if name and one.name == name]


async def play_round(queue: AsyncQueue, ledger: PropertyLedger, text: str, rng: Random) -> None:
    """Sends a message and takes one. Sometimes cancels one of them before it settles."""
    try:
        sent = await _send(queue, ledger, text, rng)
    except Unavailable as error:
        if versions.REFUSAL in str(error):
            return  # a member that has never registered holds the cluster at its first version
        raise
    asked_at = asyncio.get_running_loop().time()
    if (message := await queue.take(timeout_s=0.3)) is None:
        return
    async with message:
        ledger.on_taken(message, asked_at)
        taken = ledger.sent[message.text]
        if rng.random() < CANCELLED_SHARE:
            await _cancel(queue, ledger, rng.choice((sent, taken)), rng)
        await asyncio.sleep(rng.uniform(0.0, 1.0))
        match rng.choice(("done", "done", "fail", "release")):
            case "done":
                taken.may_have_ended = True
                await message.done()
            case "fail":
                await message.fail()
                taken.has_failed = True
            case "release":
                await message.release()


async def _send(queue: AsyncQueue, ledger: PropertyLedger, text: str, rng: Random) -> Sent:
    group, delay_s = rng.choice((*GROUP_LIMITS, "limited")), rng.choice((0, 0, 0, 0.5))
    name, expires_s = rng.choice((None, None, None, "x", "y")), rng.choice((None, None, 0.05, 1.5))
    sent = ledger.sent[text] = Sent(name, expires_s)
    options: dict[str, Any] = {"group": group, "group_limit": GROUP_LIMITS[group]}
    options |= {"unique": name, "replace": name is not None, "max_attempts": ATTEMPTS_MAX}
    options |= {"headers": {"body": text}, "delay_s": delay_s, "expires_s": expires_s}
    sent.message_id = int(await queue.put(text, **options))
    if expires_s:
        left_s = delay_s + expires_s + CLOCK_RESOLUTION_S
        sent.ended_at = min(sent.ended_at, asyncio.get_running_loop().time() + left_s)
    return sent


async def _cancel(queue: AsyncQueue, ledger: PropertyLedger, sent: Sent, rng: Random) -> None:
    if sent.name and rng.random() < 0.3:
        ledger.cancelled_names.add(sent.name)
        await queue.cancel(unique=sent.name, running=True)
    elif sent.message_id:
        sent.may_have_ended = True
        await queue.cancel(str(sent.message_id), running=True)
    if sent.message_id:
        sent.ended_at = min(sent.ended_at, asyncio.get_running_loop().time())


def _under(values: Mapping[bytes, bytes], kind: bytes) -> dict[bytes, bytes]:
    return {key.removeprefix(kind): value for key, value in values.items() if key.startswith(kind)}


def _indexed_ids(values: Mapping[bytes, bytes]) -> set[bytes]:
    return {place.message_id for place in map(parse_index_key, values) if place}


def _check_slots(values: Mapping[bytes, bytes]) -> None:
    """A message of a group has an index key exactly if it has a slot or is marked as waiting
    without one, and messages are blocked only while all slots are in use."""
    without_slot = {key[-20:] for key in _under(values, group_keys.BACKOFF)}
    indexed: dict[bytes, set[bytes]] = defaultdict(set)
    for message_id in _indexed_ids(values) - without_slot:
        if tag := Tag.parse(message_id, values.get(group_keys.TAGS + message_id, b"")):
            indexed[tag.group].add(message_id)
    for name in filter(None, GROUP_LIMITS):
        limit, digest = GROUP_LIMITS[name] or 1, group_keys.digest(name.encode())
        group = Group.parse(values.get(group_keys.GROUPS + digest, b""))
        slots = _indexed_ids(dict.fromkeys(group.slots if group else (), b""))
        least = limit if _under(values, group_keys.BLOCKED + digest) else 0
        if slots != indexed[name.encode()] or not least <= len(slots) <= limit:
            raise Violation(f"the group {name} has wrong slots: {group}, {indexed[name.encode()]}")


def _check_no_key_is_left(values: Mapping[bytes, bytes]) -> None:
    """Each message has its properties and its tag, and no key outlives its message."""
    indexed = _indexed_ids(values)
    blocked = map(Blocked.parse, _under(values, group_keys.BLOCKED).values())
    live = indexed | {one.place.message_id for one in blocked if one}
    stored = live | {key[:20] for key in _under(values, queue_keys.DEAD)}
    owners = {
        **dict.fromkeys((queue_keys.BODIES, PROPERTIES, group_keys.TAGS), stored),
        **dict.fromkeys((queue_keys.DELAYS, queue_keys.CANCELLED, group_keys.BACKOFF), indexed),
        group_keys.BYPASSED: live,
    }
    wrong = [
        kind + key
        for kind, ids in owners.items()
        for key in _under(values, kind)
        if key[-20:] not in ids
    ]
    wrong += [one for one in stored if not Properties.parse(values.get(PROPERTIES + one, b""))]
    wrong += [
        value for value in _under(values, group_keys.NAMES).values() if value[:20] not in live
    ]
    if wrong:
        raise Violation(f"keys of messages with properties are missing or left over: {wrong}")
