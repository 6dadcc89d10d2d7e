"""Replicas: each process has its own copy of a state machine, and applies the same commands to it.

A command is a write of the cluster, so it has the guarantees of a write: it is synced, it is
applied once, and all processes see the same order. A watch delivers the commands to every process.
"""

import asyncio
import inspect
import logging
import signal
import threading
import traceback
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack, contextmanager, suppress
from dataclasses import dataclass
from typing import Any, Generic, TypeVar, cast

from metastore.client.arguments import check_function, to_name
from metastore.client.errors import (
    ClientClosed,
    ClientMisused,
    Compacted,
    InvalidRequest,
    MetastoreError,
    OperationalError,
    OutcomeUnknown,
)
from metastore.client.process_bound import ProcessBound
from metastore.client.recipes.coroutine_runner import run
from metastore.client.recipes.steps import LockingClient, WatchSteps
from metastore.client.replicas.command_log import CommandLog
from metastore.client.replicas.machine import StateMachine, decode, encode
from metastore.client.watches.watch import Event

SAVE_COMMANDS = 1_000  # after so many commands, or so many bytes, the state is saved
SAVE_BYTES = 4 << 20
SAVE_AGAIN_COMMANDS = 100  # until another process tries, if the one that should save has failed
RESULT_S = 15.0  # seconds for a stored command to arrive here; a failover takes one to two
LOCAL_READ_S_MAX = 1.0  # for applying commands, if they arrive faster than they are applied
LOG = logging.getLogger("metastore.client")
LEVELS = ("linearizable", "local")

Command = TypeVar("Command")
Result = TypeVar("Result")
Value = TypeVar("Value")
Machine = TypeVar("Machine", bound=StateMachine[Any, Any, Any], covariant=True)
GivenMachine = TypeVar("GivenMachine", bound=StateMachine[Any, Any, Any])  # for arguments


@dataclass(slots=True)
class Outcome:
    result: object = None
    error: BaseException | None = None


class Follower:
    """Applies the commands in their order. Only one thread or task may use it at a time, except
    for `append`."""

    def __init__(self, client: LockingClient, name: str | bytes, machine: Any) -> None:
        _check_machine(machine)
        self.machine = machine
        self._steps = client.lock_steps()
        self._log = CommandLog(self._steps, to_name(name))
        self._watch: WatchSteps | None = None
        self._stack = AsyncExitStack()
        self._applied = 0  # revision of the last applied command or restored state
        self._commands_count = self._commands_bytes = 0  # since the last saved state
        self._awaited: dict[bytes, Outcome | None] = {}  # the commands of this process, by key
        self._must_save = False
        # Whether the state machine has exactly the commands up to `_applied`. An exception of a
        # signal handler can prevent this at any point.
        self._is_whole = True
        self._is_closed = False
        self._first_state = encode(machine.snapshot(), "a state")

    async def append(self, command: object) -> tuple[bytes, int]:
        """Adds a command to the log of all processes. Returns its key and its revision."""
        data = encode(command, "a command")
        if self._is_closed:
            raise ClientMisused("this replica was closed; make a new one")
        while True:
            key = self._log.next_key()
            self._awaited[key] = None  # it can arrive before the reply to the write
            revision = 0
            try:
                revision = await self._log.append(key, data)
            finally:
                if not revision:
                    self._awaited.pop(key, None)
            if revision:
                return key, revision

    async def take_outcome(self, key: bytes, revision: int) -> Outcome:
        """Applies all commands up to an own one, and returns what this one has returned."""
        try:
            await self.follow(revision)
            outcome = self._awaited[key]
        except (OperationalError, ClientMisused) as error:
            # After Unavailable, the caller would repeat the command.
            text = f"the command is stored, but its result did not arrive: {error}"
            raise OutcomeUnknown(text) from error
        finally:
            self._awaited.pop(key, None)
        if outcome is None:
            text = "the command was applied, but this process was too far behind to get its result"
            raise OutcomeUnknown(text)
        return outcome

    async def follow_newest(self) -> None:
        """Applies all commands that were acknowledged before this call."""
        newest = await self._log.newest_revision()
        if newest < self._applied:  # the cluster was restored from a backup
            with self._changing():
                await self._stack.aclose()
                self._begin_again()
        await self.follow(newest)

    async def follow(self, revision: int) -> None:
        """Applies all commands up to `revision`. Raises OutcomeUnknown if they do not arrive."""
        deadline = self._steps.now() + RESULT_S
        with self._changing():
            await self._opened()
            while self._applied < revision:
                if not await self._apply_next(deadline - self._steps.now()):
                    text = f"a stored command did not arrive here within {RESULT_S:g} s"
                    raise OutcomeUnknown(text)

    async def follow_arrived(self) -> None:
        """Applies the commands that have arrived."""
        with self._changing():
            await self._opened()
            await self._steps.receive()
            end_s = self._steps.now() + LOCAL_READ_S_MAX
            while self._steps.now() < end_s and await self._apply_next(0.0):
                pass

    def state_to_save(self) -> tuple[int, bytes] | None:
        """Returns the state and its revision if this process must save it now."""
        if not self._must_save:
            return None
        self._must_save = False
        try:
            return self._applied, encode(self.machine.snapshot(), "a state")
        except InvalidRequest as error:  # the command of the caller was applied
            LOG.error("the state of a state machine cannot be saved, so its log grows: %s", error)
            return None

    async def save(self, revision: int, state: bytes) -> None:
        # The command of the caller was applied. If saving fails, a later command tries again.
        with suppress(OperationalError, ClientClosed):
            await self._log.save_state(revision, state)

    async def close(self) -> None:
        self._is_closed = True
        await self._stack.aclose()

    @contextmanager
    def _changing(self) -> Iterator[None]:
        if self._is_closed:
            raise ClientMisused("this replica was closed; make a new one")
        if not self._is_whole:
            self._begin_again()
        self._is_whole = False
        try:
            yield
        except (MetastoreError, asyncio.CancelledError):  # others come from signal handlers
            self._is_whole = True
            raise
        self._is_whole = True

    def _begin_again(self) -> None:
        """Prepares to apply all commands again, and to forget those applied so far."""
        self.machine.restore(decode(self._first_state))
        self._applied, self._watch, self._stack = 0, None, AsyncExitStack()

    async def _opened(self) -> None:
        while self._watch is None:
            with suppress(Compacted):  # while reading, or before the watch began
                stored = await self._log.read(self._applied)
                if stored.state is not None:
                    self.machine.restore(decode(stored.state))
                    self._applied = stored.state_revision
                self._commands_count = self._commands_bytes = 0
                for item in stored.commands:
                    self._apply(item.key, item.value, item.mod_revision)
                watch = self._steps.watch(*self._log.range, stored.revision + 1)
                self._watch = await self._stack.enter_async_context(watch)

    async def _apply_next(self, timeout_s: float) -> bool:
        """Waits for the next event. Returns False if there is none within `timeout_s` seconds."""
        watch = self._watch
        if watch is None:
            await self._opened()  # this has applied all commands so far
            return True
        try:
            event = await watch.get(max(0.0, timeout_s))
        except Compacted:
            # This process was too far behind, or the cluster was restored from a backup. The
            # machine may then contain commands that the cluster no longer has.
            await self._stack.aclose()
            self._begin_again()
            return True
        if event is not None:
            self._on_event(event)
        return event is not None

    def _on_event(self, event: Event) -> None:
        item = event.item
        if event.kind != "put":
            return
        if self._log.is_command(item.key):
            self._apply(item.key, item.value, item.mod_revision)
        else:
            self._log.on_state_saved(item.mod_revision)
            self._commands_count = self._commands_bytes = 0

    def _apply(self, key: bytes, data: bytes, revision: int) -> None:
        outcome = Outcome()
        try:
            outcome.result = self.machine.apply(decode(data))
        except (KeyboardInterrupt, asyncio.CancelledError):
            raise
        except BaseException as error:
            if _is_of_signal_handler(error):
                raise
            outcome.error = error  # the caller of Replica.apply gets it, in its process
        self._applied = revision
        was_due = self._is_due
        self._commands_count += 1
        self._commands_bytes += len(data)
        if key in self._awaited:
            self._awaited[key] = outcome
            is_next_try = self._commands_count % SAVE_AGAIN_COMMANDS == 0
            self._must_save |= self._is_due and (not was_due or is_next_try)

    @property
    def _is_due(self) -> bool:
        return self._commands_count >= SAVE_COMMANDS or self._commands_bytes >= SAVE_BYTES


class AsyncReplica(ProcessBound, Generic[Machine]):
    """The replica of the asyncio client, which has the methods of Replica as coroutines."""

    def __init__(self, client: LockingClient, name: str | bytes, machine: Machine) -> None:
        self._follower = Follower(client, name, machine)
        self._lock = asyncio.Lock()

    async def apply(
        self: "AsyncReplica[StateMachine[Command, Result, Any]]", command: Command
    ) -> Result:
        """Applies the command in all processes, and returns the result of `machine.apply`."""
        follower = self._follower
        key, revision = await follower.append(command)
        async with self._lock:
            outcome = await follower.take_outcome(key, revision)
            saved = follower.state_to_save()
        if saved is not None:
            await follower.save(*saved)
        return cast(Result, _result_of(outcome))

    async def read(
        self, function: Callable[[Machine], Value], *, level: str = "linearizable"
    ) -> Value:
        """Calls `function(machine)` and returns its result."""
        _check_read(function, level)
        async with self._lock:
            if level == "local":
                await self._follower.follow_arrived()
            else:
                await self._follower.follow_newest()
            return function(cast(Machine, self._follower.machine))

    async def close(self) -> None:
        """Ends the watch. The state machine stays as it is."""
        await self._follower.close()

    async def __aenter__(self) -> "AsyncReplica[Machine]":
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


class Replica(ProcessBound, Generic[Machine]):
    """The copy of a state machine in this process. Several threads can use it.

    class Stock:
        def __init__(self): self.items = {}
        def apply(self, command):
            name, amount = command
            self.items[name] = self.items.get(name, 0) + amount
            return self.items[name]
        def snapshot(self): return self.items
        def restore(self, state): self.items = state

    with client.replica("stock", Stock()) as stock:
        left = stock.apply(["screws", -2])
        all_items = stock.read(lambda machine: dict(machine.items))
    """

    def __init__(self, client: LockingClient, name: str | bytes, machine: Machine) -> None:
        """See Client.replica."""
        self._follower = Follower(client, name, machine)
        self._lock = threading.Lock()
        self._user = 0  # the thread that holds the lock

    def apply(self: "Replica[StateMachine[Command, Result, Any]]", command: Command) -> Result:
        """Applies the command in all processes, and returns the result of `machine.apply`.

        Raises the exception of `machine.apply`, or the errors of `Client.put`. If the call raises
        OutcomeUnknown, the command may have been applied."""
        follower = self._follower
        self._check_caller()
        key, revision = run(follower.append(command))
        with self._locked():
            outcome = run(follower.take_outcome(key, revision))
            saved = follower.state_to_save()
        if saved is not None:
            run(follower.save(*saved))
        return cast(Result, _result_of(outcome))

    def read(self, function: Callable[[Machine], Value], *, level: str = "linearizable") -> Value:
        """Calls `function(machine)` and returns its result. No command is applied meanwhile.

        With the level "linearizable", the machine contains all commands that were acknowledged
        before the call, in any process. With "local", it contains those that have arrived here,
        which needs no request."""
        _check_read(function, level)
        check_function("function", function)
        with self._locked():
            follower = self._follower
            run(follower.follow_arrived() if level == "local" else follower.follow_newest())
            return function(cast(Machine, follower.machine))

    def close(self) -> None:
        """Ends the watch. The state machine stays as it is."""
        run(self._follower.close())

    def __enter__(self) -> "Replica[Machine]":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _check_caller(self) -> None:
        if self._user == threading.get_ident():
            text = "the state machine, and functions for `read`, must not use the replica"
            raise ClientMisused(text)

    @contextmanager
    def _locked(self) -> Iterator[None]:
        self._check_caller()
        with self._lock:
            self._user = threading.get_ident()
            try:
                yield
            finally:
                self._user = 0


def _is_of_signal_handler(error: BaseException) -> bool:
    """Returns whether a signal handler of the program has raised the exception, for example to
    limit the time of a call. The state machine itself raises the same exceptions in all
    processes."""
    handlers = {
        getattr(signal.getsignal(number), "__code__", 0) for number in signal.valid_signals()
    }
    return any(frame.f_code in handlers for frame, _ in traceback.walk_tb(error.__traceback__))


def _check_machine(machine: object) -> None:
    if isinstance(machine, type):
        raise InvalidRequest(f"machine must be an object, not a class: write {machine.__name__}()")
    for name in ("apply", "snapshot", "restore"):
        method = getattr(machine, name, None)
        if not callable(method):
            raise InvalidRequest(f"the state machine {machine!r:.60} has no method {name}")
        if inspect.iscoroutinefunction(method):
            raise InvalidRequest(f"the method {name} of a state machine must not be `async`")


def _check_read(function: object, level: str) -> None:
    if not callable(function):
        raise InvalidRequest(f"function must be a function of the machine, not {function!r:.60}")
    if level not in LEVELS:
        raise InvalidRequest(f"level must be one of {', '.join(LEVELS)}, not {level!r:.60}")


def _result_of(outcome: Outcome) -> object:
    if outcome.error is not None:
        raise outcome.error
    return outcome.result
