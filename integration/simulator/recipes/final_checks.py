"""Checks what the recipes have left in the store at the end of a run."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from integration.simulator.recipes import properties
from integration.simulator.recipes.ledger import Commands, Ledger
from integration.simulator.recipes.tag_ledger import check_groups, check_names
from integration.simulator.recipes.user import RecipeUser
from integration.simulator.recipes.workload import (
    ATTEMPTS_MAX,
    SAVE_COMMANDS,
    Workload,
    priority_of,
)
from integration.simulator.simulation import Violation
from metastore.activity.queues import queue_prefix
from metastore.client import ops
from metastore.client.arguments import prefix_range
from metastore.client.errors import (
    LeaseLost,
    OutcomeUnknown,
    Unavailable,
)
from metastore.client.machines.replicated import AsyncReplicatedMachine
from metastore.client.results import TimeToLive, decode_only
from metastore.transport.protocol.group_keys import BLOCKED, GROUPS, TAGS, Tag, group_key
from metastore.transport.protocol.queue_keys import (
    BODIES,
    DEAD,
    DELAYS,
    DUE,
    TIMED,
    parse_dead_key,
    parse_index_key,
)


async def wait_until_tidy(user: RecipeUser, strays: set[bytes]) -> None:
    """Stops the user, and waits until its registration is the only key of the shared lease.
    `strays` contains the other keys meanwhile."""
    workload = user.workload
    key = (await _persist(workload.register)).key
    await user.stop()

    async def is_tidy() -> bool:
        listing = ops.lease_time_to_live(user.renewer.shared_lease(workload.ttl_s).id, keys=True)
        keys = set(decode_only(await workload.backend.perform([listing]), TimeToLive).keys) - {key}
        strays.update(keys)
        return not keys

    while not await _persist(is_tidy):
        await asyncio.sleep(0.5)


async def check_stored(workload: Workload, ledger: Ledger) -> None:
    """Compares the ledger with the store, after all processes have stopped."""

    async def check() -> None:
        # One read, because a message can become a dead letter at any time.
        found = await workload.backend.range(*prefix_range(prefix := queue_prefix(b"", b"queue")))
        values = {one.key.removeprefix(prefix): one.text for one in found.items}
        stored = [(one.message_id, one.priority) for one in map(parse_index_key, values) if one]
        _check_no_group_is_stuck(values, [message_id for message_id, _ in stored])
        blocked = (
            parse_index_key(values[key].encode()) for key in values if key.startswith(BLOCKED)
        )
        stored += [(one.message_id, one.priority) for one in blocked if one]
        stored += [parse_dead_key(key) for key in values if key.startswith(DEAD)]
        _check_keys_of_messages(values, [message_id for message_id, _ in stored])
        messages = [values[BODIES + message_id] for message_id, _ in stored]
        for name, (_, priority) in zip(messages, stored, strict=True):
            if priority != priority_of(name):
                raise Violation(f"the message {name} has changed its priority to {priority}")
        ledger.check_messages(messages, ATTEMPTS_MAX)
        check_groups(ledger)
        check_names(ledger)
        if "properties" in workload.rounds:
            found = await workload.backend.range(*prefix_range(properties.PREFIX))
            workload.property_ledger.check_stored(
                {one.key.removeprefix(properties.PREFIX): one.value for one in found.items}
            )
        if "replica" in workload.rounds:
            async with AsyncReplicatedMachine(workload.backend, "machine", Commands()) as new:
                new._follower.save_commands = SAVE_COMMANDS
                applied = await new.read(lambda one: one.applied)
            ledger.on_state(applied, ledger.places)

    await _persist(check)


def _check_no_group_is_stuck(values: Mapping[bytes, str], indexed_ids: Sequence[bytes]) -> None:
    """Each group has exactly one message with an index key, and an empty group has no key."""
    tags = (Tag.parse(one, values.get(TAGS + one, "").encode()) for one in indexed_ids)
    active = sorted(group_key(tag.group) for tag in tags if tag and tag.group)
    stored = sorted(key for key in values if key.startswith(GROUPS))
    waiting = {
        GROUPS + key[len(BLOCKED) :].rpartition(b"-")[0]
        for key in values
        if key.startswith(BLOCKED)
    }
    if active != stored or not waiting <= set(active):
        raise Violation(f"a group is stuck: {active} have a first message, of {stored}, {waiting}")


def _check_keys_of_messages(keys: Mapping[bytes, str], ids: Sequence[bytes]) -> None:
    """Each message has a body, and a delayed one also has a key in delays/. No others exist. The
    first message of a group can be in due/ without having been delayed."""
    promoted = {value.split()[0].encode() for key, value in keys.items() if key.startswith(GROUPS)}
    delayed = (
        parse_index_key(key) for key in keys if key.startswith((TIMED, DUE)) and key not in promoted
    )
    expected = {BODIES + one for one in ids} | {DELAYS + one.message_id for one in delayed if one}
    if wrong := expected ^ {key for key in keys if key.startswith((BODIES, DELAYS))}:
        raise Violation(f"keys of the queue are missing or left over: {sorted(wrong)}")


async def _persist(attempt: Callable[[], Awaitable[Any]]) -> Any:
    while True:
        with suppress(Unavailable, OutcomeUnknown, LeaseLost):
            return await attempt()
        await asyncio.sleep(0.5)
