"""The commands and the saved state of a replicated state machine, as keys of the store.

    <name>/#log/commands/<number>   a command; its revision is its position in the order
    <name>/#log/marks/skip          written when a command is skipped, which deletes the command
    <name>/#log/marks/state         describes the saved state; written when its commands are deleted
    <name>/#log/newest              written with each of these; contains the highest version
    <name>/#parts/<id>/<number>     the parts of a saved state

The "#" separates these ranges from the keys of the application, and from a machine `<name>/parts`.

Commands and parts never change, and are deleted only together with the change of a mark. So a
reader needs no old revision: if the marks are the same afterwards, it has missed nothing.
"""

from contextlib import AbstractAsyncContextManager
from typing import NamedTuple

from metastore.client import ops
from metastore.client.arguments import prefix_range
from metastore.client.comparisons import mod_revision, value
from metastore.client.machines.machine import decode, encode
from metastore.client.recipes.backend import Backend, EventSource
from metastore.client.requests.paging import read_latest
from metastore.client.results import KeyValue

PART_BYTES = 1 << 20  # chunk size of a saved state; a request can hold about 1.5 MB


class SavedState(NamedTuple):
    """The description of a saved state."""

    version: int
    revision: int  # the revision of the last command included in the state
    digest: bytes
    size_bytes: int
    id: bytes  # identifies the keys that hold the state's chunks


class LogHead(NamedTuple):
    """The end of the log."""

    revision: int  # the revision of the newest write to the log; 0 if there is none
    version: int  # the highest state machine version that has written to the log
    marks: dict[bytes, KeyValue]


class CommandLog:
    def __init__(self, backend: Backend, name: bytes, version: int) -> None:
        self._backend = backend
        self._version = b"%020d" % version
        self._commands = name + b"/#log/commands/"
        self._marks = name + b"/#log/marks/"
        self._state = self._marks + b"state"
        self._newest = name + b"/#log/newest"
        self._parts = name + b"/#parts/"

    def is_command(self, key: bytes) -> bool:
        return key.startswith(self._commands)

    def saved_or_none(self, marks: dict[bytes, KeyValue]) -> SavedState | None:
        return SavedState(*decode(marks[self._state].value)) if self._state in marks else None

    def watch(self) -> AbstractAsyncContextManager[EventSource]:
        """Watches the commands and the marks from now on."""
        return self._backend.watch(self._commands, self._newest, 0)

    async def head(self) -> LogHead:
        found = await self._backend.range(self._marks, self._newest + b"\0")
        marks = {item.key: item for item in found.items}
        newest = marks.pop(self._newest, None)
        return (
            LogHead(newest.mod_revision, int(newest.value), marks)
            if newest
            else LogHead(0, 0, marks)
        )

    async def commands(self, first: KeyValue | None) -> list[KeyValue]:
        """Returns the commands from `first` on, or all of them."""
        start, end = prefix_range(self._commands)
        return await read_latest(self._backend.range, first.key if first else start, end)

    async def state(self, saved: SavedState) -> bytes:
        parts = await read_latest(self._backend.range, *prefix_range(self._parts + saved.id))
        return b"".join(part.value for part in parts)

    async def append(self, data: bytes) -> int:
        """Adds a command and returns its revision. Returns 0 if a newer version has written."""
        changes = [ops.put_next(self._commands, data), ops.put(self._newest, self._version)]
        done = await self._backend.txn(value(self._newest) > self._version, [], changes)
        return 0 if done.succeeded else done.revision

    async def skip(self, command: KeyValue) -> bool:
        """Deletes a command. Returns False if it was skipped before, or is part of the saved
        state."""
        changes = [ops.delete(command.key), ops.put(self._marks + b"skip", command.key)]
        done = await self._backend.txn(
            mod_revision(command.key) == command.mod_revision,
            [*changes, ops.put(self._newest, ignore_value=True)],
        )
        return done.succeeded

    async def save(self, saved: SavedState, data: bytes, last: KeyValue) -> None:
        """Replaces the commands up to `last` with their state. Does nothing if the state is
        outdated."""
        is_current = [
            mod_revision(*prefix_range(self._marks)) < last.mod_revision,
            mod_revision(last.key) == last.mod_revision,  # fails if a restore has lost the command
            value(self._newest) == self._version,
        ]
        start, end = prefix_range(self._parts + saved.id)
        for offset in range(0, len(data), PART_BYTES):
            part = ops.put(b"%s/%012x" % (start, offset), data[offset : offset + PART_BYTES])
            if not (await self._backend.txn(is_current, [part])).succeeded:
                return
        changes = [
            # This put comes first, because followers must see it before the deletions.
            ops.put(self._state, encode(tuple(saved), "a mark")),
            ops.put(self._newest, self._version),
            ops.delete(self._commands, last.key + b"\0"),
            # The parts of older states, also of processes that failed while they saved one.
            ops.delete(self._parts, start),
            ops.delete(end, prefix_range(self._parts)[1]),
        ]
        await self._backend.txn(is_current, changes)
