"""The commands and the saved states of a replicated state machine, as keys of the store.

    <name>/log/commands/<epoch>/<id>   a command; its revision is its place in the order
    <name>/log/state                   which state was saved last: its revision, and its parts
    <name>/parts/<revision>/<number>   the parts of a saved state
    <name>/newest                      written with each command; its revision shows the newest one

The epoch of a command is the revision of the key `log/state` when the command was added. So the
commands that a saved state replaces can be deleted as a few ranges. Those of the last epoch are
kept, so that a process that is a little behind does not need the saved state.
"""

import itertools
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from metastore.client import ops
from metastore.client.calls.paging import scan_pages
from metastore.client.comparisons import create_revision, mod_revision
from metastore.client.errors import Unavailable
from metastore.client.keys import prefix_range
from metastore.client.recipes.steps import Steps
from metastore.client.replicas import machine
from metastore.client.results import KeyValue, RangeResult

PART_BYTES = 1 << 20  # of a saved state; a request has room for about 1.5 MB
DELETED_MAX = 1_000  # keys in one request


@dataclass(frozen=True, slots=True)
class Stored:
    """Everything that the store contained at `revision`."""

    revision: int
    state_revision: int  # the saved state contains all commands up to this revision
    state: bytes | None  # None if it was not requested, or if no state was saved
    commands: Sequence[KeyValue]  # those after `state_revision`, in order


class CommandLog:
    def __init__(self, steps: Steps, name: bytes) -> None:
        self._steps = steps
        self._commands = name + b"/log/commands/"
        self._state_key = name + b"/log/state"
        self._parts = name + b"/parts/"
        self._newest = name + b"/newest"
        self.range = prefix_range(name + b"/log/")
        self._epoch = 0
        # For the ids of the next commands. Several threads can add commands at the same time.
        self._source = 0
        self._numbers = itertools.count(1)

    def is_command(self, key: bytes) -> bool:
        return key.startswith(self._commands)

    def on_state_saved(self, revision: int) -> None:
        """Must be called when a process has saved a state at this revision."""
        self._epoch = max(self._epoch, revision)

    def next_key(self) -> bytes:
        """Returns a key for a new command. Another process may use the same key before."""
        number = next(self._numbers)
        return b"%s%016x/%016x-%x" % (self._commands, self._epoch, self._source, number)

    async def append(self, key: bytes, data: bytes) -> int:
        """Adds a command and returns its revision. Returns 0 if it must be added under another key.
        Raises the errors of Client.txn."""
        epoch = int(key.removeprefix(self._commands).partition(b"/")[0], 16)
        done = await self._steps.txn(
            [mod_revision(self._state_key) == epoch, create_revision(key) == 0],
            [ops.put(key, data), ops.put(self._newest, b"")],
            [ops.get(self._state_key)],
        )
        if done.succeeded:
            return done.revision
        # After a restore from a backup, the epoch can also be an earlier one.
        self._epoch = max((item.mod_revision for item in _items_of(done.results[0])), default=0)
        # Other processes that started at the same revision may use the same ids.
        self._source = done.revision
        return 0

    async def newest_revision(self) -> int:
        """Returns the revision of the newest command, or 0 if there is none. Linearizable."""
        found = await self._steps.range(self._newest, b"", keys_only=True)
        return found.items[0].mod_revision if found.items else 0

    async def read(self, applied: int) -> Stored:
        """Reads the commands that a process needs which has applied all up to `applied`. The result
        contains the saved state only if it is newer. Raises Compacted if the revision was compacted
        in the meantime."""
        found = await self._steps.range(self._state_key, b"")
        revision, state_revision, state = found.revision, 0, None
        self._source = self._source or revision
        if found.items:
            self.on_state_saved(found.items[0].mod_revision)
            state_revision, size = machine.decode(found.items[0].value)
            if state_revision > applied:
                prefix = b"%s%016x/" % (self._parts, state_revision)
                state = b"".join([part.value for part in await self._scan(prefix, revision)])
                if len(state) != size:
                    raise Unavailable("the saved state was replaced while it was read; try again")
        after = max(applied, state_revision)
        commands = [
            item for item in await self._scan(self._commands, revision) if item.mod_revision > after
        ]
        commands.sort(key=lambda item: item.mod_revision)
        return Stored(revision, state_revision, state, commands)

    async def save_state(self, applied: int, data: bytes) -> None:
        """Saves the state after all commands up to `applied`, and deletes what it replaces. Does
        nothing if another process saves a state at the same time."""
        epoch = self._epoch
        if applied < epoch:
            return  # the commands of earlier epochs are deleted, so the state must contain them
        prefix = b"%s%016x/" % (self._parts, applied)
        for number in range(-(-len(data) // PART_BYTES)):
            key = b"%s%08x" % (prefix, number)
            part = data[number * PART_BYTES : (number + 1) * PART_BYTES]
            # The same state can have several encodings, so two processes must not mix their parts.
            done = await self._steps.txn(create_revision(key) == 0, [ops.put(key, part)])
            if not done.succeeded:
                return
        value = machine.encode([applied, len(data)], "")
        is_current = mod_revision(self._state_key) == epoch
        done = await self._steps.txn(is_current, [ops.put(self._state_key, value)])
        if done.succeeded:
            self.on_state_saved(done.revision)
            # The parts of older states, also of processes that failed while they saved one.
            await self._delete(self._parts, prefix)
            await self._delete(self._commands, b"%s%016x/" % (self._commands, epoch))

    async def _delete(self, start: bytes, end: bytes) -> None:
        while True:
            found = await self._steps.range(start, end, limit=DELETED_MAX, keys_only=True)
            if found.items:
                last = found.items[-1].key + b"\0"
                await self._steps.txn([], [ops.delete(start, last)])
            if not found.more:
                return

    async def _scan(self, prefix: bytes, revision: int) -> list[KeyValue]:
        async def read_page(*arguments: bytes, **options: Any) -> RangeResult:
            return await self._steps.range(*arguments, **options)

        pages = scan_pages(
            read_page,
            *prefix_range(prefix),
            revision=revision,
            keys_only=False,
            level="linearizable",
        )
        return [item async for page in pages for item in page]


def _items_of(result: object) -> Sequence[KeyValue]:
    return result.items if isinstance(result, RangeResult) else ()
