"""Replicated state machines: each process has its own copy and applies the same commands to it.

A command is a write to the cluster, with the same guarantees: it is durable, it is applied once,
and all processes see the same order. A watch delivers the commands to every process.
"""

import asyncio
import copy
import inspect
import math
import threading
import weakref
from abc import abstractmethod
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Literal, get_args

from metastore.client.arguments import check_number, to_seconds
from metastore.client.errors import (
    ClientMisused,
    InvalidRequest,
    MachineStopped,
    MetastoreError,
    OutcomeUnknown,
    Unavailable,
)
from metastore.client.machines.follower import MachineFollower
from metastore.client.machines.machine import Applying, SomeMachine, encode
from metastore.client.process.coroutine_runner import run
from metastore.client.process.process_bound import AsyncOnly, ForkAware, ProcessBound
from metastore.client.recipes.backend import HasBackend

STALE_S = 5.0  # how long a local copy trusts its watch before checking with the cluster

Level = Literal["linearizable", "local"]


@dataclass(slots=True)
class _Use:
    """The record of an object that the application has given to `state_machine`."""

    first_state: bytes
    user: weakref.ref[BaseReplicatedMachine]
    # Keeps an object alive if it does not support weak references, so its id() is not reused.
    kept: object = None


_USES: dict[int, _Use] = {}  # keyed by id(), because a machine may not be hashable


class BaseReplicatedMachine(ProcessBound, ForkAware):
    """The common base of the threaded and asyncio machines."""

    def __init__(self, client: HasBackend, name: str | bytes, machine: object) -> None:
        super().__init__()
        self._backend = client._make_backend()
        self._follower = MachineFollower(
            self._backend, self._backend.namespace.whole_key(name, "name"), machine
        )
        self._name = name
        # The state includes every command acknowledged before this time.
        self._current_s = -math.inf
        # False while the follower works, so that an exception or a fork leaves it False.
        self._is_consistent = True
        self._failure: MetastoreError | None = None  # the last error from following the log
        self._is_closed = False
        with self._backend.renewer.lock:
            self._adopt(machine)

    def _adopt(self, machine: object) -> None:
        """Makes a used object start from its first state, because it contains commands already."""
        use = _USES.setdefault(id(machine), _Use(self._follower.first_state, weakref.ref(self)))
        if (user := use.user()) is self:
            try:
                weakref.finalize(machine, _USES.pop, id(machine)).atexit = False
            except TypeError:
                use.kept = machine
        elif user is not None:
            has_ended = user._is_closed or user._backend.renewer.is_closing
            if not has_ended and user._process_id == self._process_id:
                raise ClientMisused(
                    f"this object is in use by the state machine {user._name!r}; share that "
                    "machine, close it first, or pass a new object"
                )
            user._is_closed = True
        use.user = weakref.ref(self)
        self._follower.first_state = use.first_state

    def __repr__(self) -> str:
        kind = type(self._follower.machine).__name__
        closed = " closed" if self._is_closed else ""
        return f"<{type(self).__name__} {self._name!r} of a {kind}{closed}>"

    @abstractmethod
    async def _locked[Value](self, work: Callable[[], Awaitable[Value]]) -> Value:
        """Runs the work while no other thread or task uses the follower."""

    async def _apply(self, command: object) -> Any:
        follower, command_id = self._follower, self._follower.new_id()
        data = encode((follower.version, command_id, command), "a command")
        self._check_caller()
        # A stopped copy must not add commands. An idle one may be too far behind to get results.
        if self._current_s <= self._backend.now() - STALE_S:
            await self._advance(self._backend.now() - STALE_S)
        began_s, failure = self._backend.now(), None
        try:
            # Register first, because the watch can deliver the command before the write returns.
            follower.outcomes[command_id] = None
            revision = await follower.log.append(data)
            if not revision:
                raise follower.outdated()
            try:
                await self._advance(began_s, revision=revision)
            except MetastoreError as error:
                failure = error
        finally:
            outcome = follower.outcomes.pop(command_id, None)
        if outcome is None:
            # Any error other than OutcomeUnknown would invite a retry of the stored command.
            reason = failure or "it was skipped, or this process had fallen too far behind"
            raise OutcomeUnknown(
                f"the state machine command was stored, but its result is unavailable: {reason}"
            ) from failure
        await follower.maybe_save()
        if outcome.rejection is not None:
            raise outcome.rejection
        return outcome.result

    async def _read(
        self, function: Callable[[Any], Any], level: str, stale_s: float | timedelta
    ) -> Any:
        if not callable(function) or inspect.iscoroutinefunction(function):
            raise InvalidRequest(f"function must be a plain function, not {function!r:.60}")
        if level not in get_args(Level):
            raise InvalidRequest(f"level must be 'linearizable' or 'local', not {level!r:.60}")
        stale_s = to_seconds(stale_s)
        if not isinstance(stale_s, int | float) or not stale_s >= 0:
            raise InvalidRequest(f"stale_s must be a number of seconds, not {stale_s!r:.60}")
        since_s = self._backend.now() - (stale_s if level == "local" else 0)
        return await self._advance(since_s, then=function)

    async def _skip(self, revision: int) -> bool:
        check_number("revision", revision, minimum=1)
        try:
            await self._advance(self._backend.now())
        except MachineStopped as error:
            failed = self._follower.failed
            if not error.revision:
                raise
            if failed is not None and failed.mod_revision == revision:
                return await self._follower.log.skip(failed)
        return False

    async def _close(self) -> None:
        self._is_closed = True
        await self._follower.close()

    async def _advance(
        self, since_s: float, *, revision: int = 0, then: Callable[[Any], Any] = lambda _: None
    ) -> Any:
        """Applies all commands that were acknowledged up to the time `since_s`, and returns
        `then(machine)`. `revision` belongs to a command that was sent after this time, or 0."""
        self._check_caller()
        failure_before = self._failure

        async def work() -> Any:
            self._check_open()
            failure = self._failure
            # If each waiting call tried again, the last one would wait for the sum of all limits.
            if failure is not None and failure is not failure_before and self._current_s <= since_s:
                raise copy.copy(failure) from failure.__cause__
            if not self._is_consistent:
                self._current_s = -math.inf
                self._follower.forget()
            self._is_consistent = False
            try:
                await self._follow(since_s, revision)
            except BaseException as error:
                self._is_consistent = isinstance(error, Unavailable | asyncio.CancelledError)
                if not self._is_consistent:
                    self._current_s = -math.inf
                if isinstance(error, MetastoreError):
                    self._failure = error
                raise
            self._is_consistent, self._failure = True, None
            return then(self._follower.machine)

        return await self._locked(work)

    async def _follow(self, since_s: float, revision: int) -> None:
        if revision:
            await self._follower.follow(revision)
            self._current_s = max(self._current_s, since_s)
        elif self._current_s > since_s:
            await self._follower.follow_arrived()
        else:
            began_s = self._backend.now()
            await self._follower.follow_newest()
            self._current_s = began_s

    def _check_caller(self) -> None:
        self._follow_fork()
        self._check_open()

    def _check_open(self) -> None:
        if self._is_closed:
            raise ClientMisused("this state machine is closed; create a new one")


class ReplicatedMachine[Machine: SomeMachine](BaseReplicatedMachine):
    """This process's copy of a replicated state machine.

    It is thread-safe, and also works after a fork:

        class Stock:
            def __init__(self): self.items = {}
            def apply(self, command):
                name, amount = command
                self.items[name] = self.items.get(name, 0) + amount
                return self.items[name]
            def snapshot(self): return self.items
            def restore(self, state): self.items = state

        with client.state_machine("stock", Stock()) as stock:
            left = stock.apply(["screws", -2])
            all_items = stock.read(lambda machine: dict(machine.items))
    """

    def __init__(self, client: HasBackend, name: str | bytes, machine: Machine) -> None:
        """See Client.state_machine."""
        super().__init__(client, name, machine)
        self._lock = threading.Lock()
        self._user = 0  # the ID of the thread that holds the lock, or 0 if the lock is free

    def apply[Command, Result](
        self: ReplicatedMachine[Applying[Command, Result]], command: Command
    ) -> Result:
        """Applies the command in all processes, and returns the result of `machine.apply`.

        This can also raise the other errors of `Client.put`, in which case the command was not
        stored.

        Raises:
            CommandRejected: The machine rejected the command. The exceptions in its `rejections`
                are raised in the same way.
            OutcomeUnknown: The command may have been applied. If this copy stopped after the
                command was stored, the exception's `__cause__` is MachineStopped.
            MachineStopped: This copy has stopped, and the command was not stored.
        """
        result: Result = run(self._apply(command))
        return result

    def read[Value](
        self,
        function: Callable[[Machine], Value],
        *,
        level: Level = "linearizable",
        stale_s: float | timedelta = STALE_S,
    ) -> Value:
        """Calls `function(machine)` while no command is being applied, and returns its result.

        Args:
            function: A regular function, which must not modify the machine.
            level: With "linearizable", the machine reflects every command that was acknowledged in
                any process before the call. With "local", it reflects the commands that have
                reached this process.
            stale_s: The maximum staleness of a local read, in seconds. A request is sent only if
                this copy could be older. Defaults to 5.

        Raises:
            MachineStopped: This copy has stopped. The errors of `Client.get` are also possible.
        """
        result: Value = run(self._read(function, level, stale_s))
        return result

    def skip(self, revision: int) -> bool:
        """Removes the command that stopped this copy, for all processes.

        Processes that have already applied the command reload their state without it. This raises
        the same errors as `Client.put`.

        Args:
            revision: The `revision` of the MachineStopped error, which its message also shows.

        Returns:
            False if this command is not stopping the copy, for example because another process has
            already skipped it.
        """
        return run(self._skip(revision))

    def close(self) -> None:
        """Stops following commands. The stored state is not affected."""
        run(self._close())

    def __enter__(self) -> ReplicatedMachine[Machine]:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _restart(self) -> None:
        self._lock = threading.Lock()
        self._user = 0

    def _check_caller(self) -> None:
        super()._check_caller()
        if self._lock.locked() and self._user == threading.get_ident():
            text = (
                "a ReplicatedMachine must not be used from its own state machine or from a "
                "function passed to `read`"
            )
            raise ClientMisused(text)

    async def _locked[Value](self, work: Callable[[], Awaitable[Value]]) -> Value:
        with self._lock:
            try:
                self._user = threading.get_ident()
                return await work()
            finally:
                self._user = 0


class AsyncReplicatedMachine[Machine: SomeMachine](BaseReplicatedMachine, AsyncOnly):
    """The asyncio version of ReplicatedMachine, whose methods are coroutines."""

    def __init__(self, client: HasBackend, name: str | bytes, machine: Machine) -> None:
        super().__init__(client, name, machine)
        self._loop: asyncio.AbstractEventLoop | None = None

    async def apply[Command, Result](
        self: AsyncReplicatedMachine[Applying[Command, Result]], command: Command
    ) -> Result:
        """Applies the command in all processes, and returns the result of `machine.apply`.

        See `metastore.ReplicatedMachine.apply` for details.
        """
        result: Result = await self._apply(command)
        return result

    async def read[Value](
        self,
        function: Callable[[Machine], Value],
        *,
        level: Level = "linearizable",
        stale_s: float | timedelta = STALE_S,
    ) -> Value:
        """Calls `function(machine)` while no command is being applied, and returns its result.

        See `metastore.ReplicatedMachine.read` for details.
        """
        result: Value = await self._read(function, level, stale_s)
        return result

    async def skip(self, revision: int) -> bool:
        """Removes the command that stopped this copy, for all processes.

        See `metastore.ReplicatedMachine.skip` for details.
        """
        return await self._skip(revision)

    async def close(self) -> None:
        """Stops following commands. The stored state is not affected."""
        await self._close()

    async def __aenter__(self) -> AsyncReplicatedMachine[Machine]:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def _restart(self) -> None:
        self._loop = None

    def _check_caller(self) -> None:
        super()._check_caller()
        loop = asyncio.get_running_loop()
        # The old lock and watch were bound to the closed loop.
        if self._loop is None or self._loop.is_closed():
            self._loop, self._lock = loop, asyncio.Lock()
            self._is_consistent, self._current_s = False, -math.inf
        elif self._loop is not loop:
            raise ClientMisused(
                "the machine belongs to another event loop; create one for each loop"
            )

    async def _locked[Value](self, work: Callable[[], Awaitable[Value]]) -> Value:
        async with self._lock:
            return await work()
