"""Applies the commands of a log to a state machine, and stops if the state could be wrong.

All followers choose the same commands as save points, because the choice depends only on the log.
At a save point, each follower computes the digest of its state, and the sender of the command saves
the state. The others compare their digests with the saved one when it arrives.
"""

import asyncio
from collections import deque
from collections.abc import Iterator
from contextlib import AsyncExitStack, contextmanager
from dataclasses import dataclass
from typing import Any

from metastore.client.errors import Compacted, MachineStopped, MetastoreError
from metastore.client.machines.command_log import CommandLog, SavedState
from metastore.client.machines.machine import declarations_of, decode, digest_of, encode
from metastore.client.process.log import LOG
from metastore.client.recipes.backend import Backend, EventSource
from metastore.client.results import KeyValue

# The state is saved after this many commands or SAVE_BYTES, and less often if it is large.
SAVE_COMMANDS = 1_000
SAVE_BYTES = 4 << 20
RECORD_BYTES = 64  # storage overhead of one command, in addition to its value
WATCH_S = 15.0  # if the watch delivers nothing for this long, read the log directly
ARRIVED_S_MAX = 1.0  # time limit for applying received commands, in case they keep arriving


@dataclass(frozen=True, slots=True)
class CommandResult:
    result: object = None
    rejection: Exception | None = None


class MachineFollower:
    """Only one thread or task may use it at a time. After an exception other than Unavailable or a
    cancellation, the caller must call `forget`."""

    def __init__(self, backend: Backend, name: bytes, machine: Any) -> None:
        self.machine = machine
        self.version, self._rejections = declarations_of(machine)
        self.log = CommandLog(backend, name, self.version)
        # Command ID -> outcome, for the commands that this process has submitted.
        self.outcomes: dict[bytes, CommandResult | None] = {}
        self.failed: KeyValue | None = None  # the command that last stopped this follower, if any
        # Must be the same in all processes, so that they choose the same save points.
        self.save_commands = SAVE_COMMANDS
        self._backend = backend
        self._name = name.decode(errors="backslashreplace")
        self.first_state = encode(machine.snapshot(), "a state")
        self._stack = AsyncExitStack()
        self._watch: EventSource | None = None
        self._revision = 0  # the state reflects the log up to this revision
        self._last: KeyValue | None = None  # the last command applied since the state was loaded
        # The log's marker keys (see command_log.py), or None if the state must be reloaded.
        self._marks: dict[bytes, KeyValue] | None = None
        self._marked_revision = self._saved_bytes = 0
        # The number and size of the commands since the last mark or save point.
        self._count = self._bytes = 0
        # Revision -> state digest, for the save points since the last mark.
        self._digests: dict[int, bytes] = {}
        self._to_save: deque[tuple[SavedState, bytes, KeyValue]] = deque(maxlen=1)

    def forget(self) -> None:
        """Makes the next call start again from the saved state."""
        self._watch = self._marks = self._last = None
        self._digests.clear()
        self._to_save.clear()

    async def close(self) -> None:
        await self._stack.aclose()

    async def follow_newest(self) -> None:
        """Applies all commands that were acknowledged before this call."""
        if self._watch is not None:
            newest = (await self.log.head()).revision
            if newest >= self._revision:  # a lower revision means that a backup was restored
                return await self.follow(newest)
        return await self._load()

    async def follow(self, revision: int) -> None:
        """Applies all commands up to `revision`, which the cluster has reported."""
        while self._watch is not None and self._revision < revision:
            if not await self._follow_one(self._watch, WATCH_S):
                self._watch = None
        if self._watch is None:
            await self._load()

    async def follow_arrived(self) -> None:
        await self._backend.receive()
        end_s = self._backend.now() + ARRIVED_S_MAX
        while self._watch is not None and self._backend.now() < end_s:
            if not await self._follow_one(self._watch, 0.0):
                break
        await self.follow(0)

    async def maybe_save(self) -> None:
        """Saves the state of a save point of this process. Any thread can call it at any time."""
        try:
            point = self._to_save.pop()
        except IndexError:
            return
        try:
            await self.log.save(*point)
        except MetastoreError as error:  # a failed save must not fail the caller's command
            LOG.warning(
                "cannot save state machine, will retry later: name=%r error=%s", self._name, error
            )

    def new_id(self) -> bytes:
        """Returns an ID that no other process uses, even after a fork."""
        return b"%024x" % self._backend.renewer.environment.randbelow(1 << 96)

    def outdated(self) -> MachineStopped:
        text = f"another process has used a newer version than {self.version}; upgrade this process"
        return self._stopped(text)

    async def _follow_one(self, watch: EventSource, timeout_s: float) -> bool:
        """Handles the next event. Returns False if there is none within `timeout_s` seconds."""
        try:
            event = await watch.get(timeout_s)
        except Compacted:
            event = self._watch = None
        if event is None:
            return False
        item = event.item
        if item.mod_revision <= self._revision:
            # Either `_load` already read this change, or it is the deletion of an old command by a
            # save, whose mark has the same revision and was handled first.
            pass
        elif event.kind == "delete":
            LOG.warning(
                "reloading state machine because a command was removed: name=%r", self._name
            )
            self.forget()
        elif self.log.is_command(item.key):
            self._apply(item)
        else:
            self._on_marks({**(self._marks or {}), item.key: item})
            self._revision = item.mod_revision
        return True

    async def _load(self) -> None:
        """Reads the log up to its end, and begins a new watch. Needs no history, so a compaction
        cannot disturb it."""
        self._watch = None
        await self._stack.aclose()
        watch = await self._stack.enter_async_context(self.log.watch())
        head = await self.log.head()
        while True:
            if head.version > self.version:
                raise self.outdated()
            marks, saved = head.marks, self.log.saved_or_none(head.marks)
            goes_on = marks == self._marks
            last = self._last if goes_on else None
            state = await self.log.state(saved) if saved and not goes_on else self.first_state
            commands = await self.log.commands(last)
            revision, head = head.revision, await self.log.head()
            if last is not None and last not in commands[:1]:
                self.forget()  # the cluster has lost commands, for example by a restore
            elif head.marks == marks:
                break
        if not goes_on:
            self._on_marks(marks)
            self._restore(state, saved.digest if saved and saved.version == self.version else None)
            self._last = None
        for command in commands[bool(last) :]:
            self._apply(command)
        self._revision = max(revision, self._last.mod_revision if self._last else 0)
        self._watch = watch

    def _on_marks(self, marks: dict[bytes, KeyValue]) -> None:
        saved = self.log.saved_or_none(marks)
        if saved and self._digests.get(saved.revision, saved.digest) != saved.digest:
            raise self._stopped(
                f"its state at revision {saved.revision} differs from the one that another "
                "process has saved; only `apply` may change the state, and it must be "
                "deterministic"
            )
        self._marks, self._saved_bytes = marks, saved.size_bytes if saved else 0
        self._marked_revision = max((mark.mod_revision for mark in marks.values()), default=0)
        self._count = self._bytes = 0
        self._digests.clear()

    def _apply(self, item: KeyValue) -> None:
        with self._stopping(f"the command at revision {item.mod_revision}", item):
            version, command_id, command = decode(item.value)
            if version > self.version:
                raise self.outdated()
            try:
                outcome = CommandResult(self.machine.apply(command))
            except self._rejections as rejection:
                outcome = CommandResult(rejection=rejection)
        self._revision, self._last = item.mod_revision, item
        is_own = command_id in self.outcomes
        if item.mod_revision > self._marked_revision:
            self._count += 1
            self._bytes += len(item.value) + RECORD_BYTES
            is_due = self._count >= self.save_commands or self._bytes >= SAVE_BYTES
            # The saved states must not cost much more than the commands between them.
            if is_due and self._bytes >= self._saved_bytes:
                self._count = self._bytes = 0
                if version == self.version:
                    self._on_save_point(item, is_own=is_own)
            elif not self._marks and not self._digests and self._count.bit_count() == 1:
                # Check early and often, so that even a short test of the application finds bugs.
                self._checked_state()
        if is_own:
            self.outcomes[command_id] = outcome

    def _on_save_point(self, last: KeyValue, *, is_own: bool) -> None:
        data, digest = self._checked_state()
        self._digests[last.mod_revision] = digest
        if is_own:
            saved = SavedState(self.version, last.mod_revision, digest, len(data), self.new_id())
            self._to_save.append((saved, data, last))

    def _checked_state(self) -> tuple[bytes, bytes]:
        """Returns the encoded state and its digest, if a new process could start with them."""
        with self._stopping("`snapshot`"):
            state = self.machine.snapshot()
            data, digest = encode(state, "a state"), digest_of(state)
        self._restore(data, digest)
        return data, digest

    def _restore(self, data: bytes, digest: bytes | None) -> None:
        with self._stopping("`restore`"):
            self.machine.restore(decode(data))
            if digest is not None and digest_of(self.machine.snapshot()) != digest:
                raise ValueError("`snapshot` does not return the state that was restored")

    @contextmanager
    def _stopping(self, what: str, command: KeyValue | None = None) -> Iterator[None]:
        try:
            yield
        except MachineStopped:
            raise
        except (Exception, asyncio.CancelledError) as error:
            self.failed, revision = command, command.mod_revision if command else 0
            text = f"{what} failed with {error!r}"
            if command:
                text += (
                    "; to reject a command, raise metastore.CommandRejected; if it fails in "
                    f"every process, fix the code or call skip({revision})"
                )
            raise self._stopped(text, revision, error) from error

    def _stopped(
        self, reason: str, revision: int = 0, cause: BaseException | None = None
    ) -> MachineStopped:
        error = MachineStopped(f"state machine {self._name!r} has stopped: {reason}", revision)
        LOG.error("%s", error, exc_info=cause)
        return error
