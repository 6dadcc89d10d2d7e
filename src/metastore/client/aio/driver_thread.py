"""The thread that drives an asyncio client's sockets, so that the event loop never blocks on them.

The loop queues commands. The thread runs them between two turns of the driver, and posts callbacks
back to the loop (see bridge.py). It sleeps while there is nothing to do, and reports the reason if
it fails.

The loop does not watch the sockets itself, because some messages do not signal a ZeroMQ socket's
file descriptor, so a loop that waits only on the descriptor occasionally hangs (pyzmq #1203,
#2173). The driver waits with transport/poller.py, which avoids this.
"""

import math
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from queue import SimpleQueue

from metastore.client.connections.driver import Driver, Predicate
from metastore.client.connections.request import PendingRequest
from metastore.client.connections.watch_state import EventBatch, WatchState
from metastore.client.errors import MetastoreError
from metastore.client.process.log import ShieldedThread, flush

THREAD_NAME = "metastore-aio"

type Command = Callable[[], None]  # sent by the event loop, run by the driver thread
type Callback = Callable[[], None]  # sent by the driver thread, run by the event loop
type Drained = Sequence[tuple[WatchState, Sequence[EventBatch], MetastoreError | None]]


class Wait:
    """A condition that a coroutine of the event loop waits for. The thread checks `is_done()` after
    every turn, while the driver's lock is held. When the result is True, the loop calls `on_done`.
    With `probe_nodes`, the driver repeatedly sends HELLO frames to the nodes during the wait."""

    def __init__(self, is_done: Predicate, on_done: Callback, *, probe_nodes: bool = False) -> None:
        self.is_done = is_done
        self.on_done = on_done
        self.probe_nodes = probe_nodes


class DriverThread:
    """Runs the thread and accepts the commands of the loop.

    post: called by the thread with each function that the loop must call.
    deliver: called by the loop with the batches that have arrived for followed watches.
    on_end: called by the thread when it ends, with the reason of a failure, or "".
    """

    def __init__(
        self,
        driver: Driver,
        post: Callable[[Callback], None],
        deliver: Callable[[Drained], None],
        on_end: Callable[[str], None],
    ) -> None:
        self._driver = driver
        self._post = post
        self._deliver = deliver
        self._on_end = on_end
        # Both threads use these queues. Appending to a deque and popping from it need no lock.
        self._commands: deque[Command] = deque()
        self._finished: deque[Callback] = deque()  # completion callbacks of finished requests
        self._is_woken = False
        # A queue instead of an Event, because finalizers can use a SimpleQueue safely.
        self._wake_ups: SimpleQueue[None] = SimpleQueue()
        # Used only by the thread.
        self._is_stopping = False
        self._requests_count = 0  # submitted requests whose completion callback is not posted yet
        self._watches: set[WatchState] = set()
        self._waits: dict[Wait, None] = {}
        # Watches with updates that have not been passed to the event loop yet.
        self._updated_watches: dict[WatchState, None] = {}
        self._thread = ShieldedThread(target=self._run, name=THREAD_NAME, daemon=True)
        self._thread.start()

    # Called by the loop

    def submit(self, requests: Sequence[tuple[PendingRequest, Callback]]) -> None:
        """Sends requests, each with the function that the loop must call after its end."""
        self._enqueue(partial(self._submit, requests))

    def begin_wait(self, wait: Wait) -> None:
        self._enqueue(lambda: self._waits.update({wait: None}))

    def end_wait(self, wait: Wait) -> None:
        """Removes a wait that `begin_wait` has added."""
        self._enqueue(lambda: self._waits.pop(wait, None))

    def close_watch(self, *watches: WatchState) -> None:
        self._enqueue(partial(self._close, *watches))

    def follow(self, watch: WatchState) -> None:
        """Opens the watch and delivers all its updates to the loop. The loop does not need a
        separate wait for each watch, so silent watches cost nothing."""
        self._enqueue(partial(self._follow, watch))

    def acknowledge(self, counts: Sequence[tuple[WatchState, int]]) -> None:
        self._enqueue(partial(self._driver.acknowledge, counts))

    def drop_watch(self, watch: WatchState) -> None:
        """Closes the watch a little later. The garbage collector can call this method at any time,
        so it wakes no thread."""
        self._commands.append(partial(self._close, watch))

    def ask_progress(self, *watches: WatchState) -> None:
        self._enqueue(partial(self._driver.ask_progress, *watches))

    def stop(self) -> None:
        """Closes the driver and ends the thread. No command may follow this one."""
        self._enqueue(self._stop)

    def drop(self) -> None:
        """Does the same as `stop`, but a little later. The garbage collector can call this method
        at any time."""
        self._commands.append(self._stop)
        self._wake_ups.put(None)

    def _enqueue(self, command: Command) -> None:
        self._commands.append(command)
        if not self._is_woken:
            self._is_woken = True
            self._wake_ups.put(None)
            self._driver.wake()

    # Called by the thread

    def _run(self) -> None:
        try:
            while True:
                self._run_commands()
                self._post_callbacks()
                if self._is_stopping:
                    break
                if self._is_idle():
                    self._wake_ups.get()
                else:
                    probe_nodes = any(wait.probe_nodes for wait in self._waits)
                    self._driver.wait(self._must_return, math.inf, probe_nodes=probe_nodes)
            self._driver.close()
            self._post_callbacks()
            flush()
        except BaseException as error:
            self._on_end(f"the client's I/O thread failed with {error!r}; create a new client")
            raise
        self._on_end("")

    def _is_idle(self) -> bool:
        return not (self._requests_count or self._waits or self._watches)

    def _must_return(self) -> bool:
        """Returns whether the thread must return from the driver, because there is a command, a
        result or a watch update. The driver calls this method while its lock is held."""
        has_work = bool(self._commands or self._finished or self._updated_watches)
        return has_work or any(wait.is_done() for wait in self._waits)

    def _run_commands(self) -> None:
        # Each wake-up adds an item, and only an idle thread waits for one.
        while not self._wake_ups.empty():
            self._wake_ups.get()
        # Reset the flag first, because commands that are added from now on must wake the thread
        # again.
        self._is_woken = False
        while self._commands:
            self._commands.popleft()()

    def _post_callbacks(self) -> None:
        # Events go first, so that a caller finds those that had arrived before its reply.
        finished_count = len(self._finished)
        if self._updated_watches:
            watches, self._updated_watches = self._updated_watches, {}
            self._post(partial(self._deliver, self._driver.drain(watches)))
        for _ in range(finished_count):
            self._requests_count -= 1
            self._post(self._finished.popleft())
        for wait in [wait for wait in self._waits if wait.is_done()]:
            del self._waits[wait]
            self._post(wait.on_done)

    def _submit(self, requests: Sequence[tuple[PendingRequest, Callback]]) -> None:
        self._requests_count += len(requests)
        for request, callback in requests:
            request.on_done = partial(self._finished.append, callback)
        self._driver.submit([request for request, _ in requests])

    def _follow(self, watch: WatchState) -> None:
        self._driver.check_open()  # first, because a driver resets `on_update` after a fork
        watch.on_update = lambda: self._updated_watches.update({watch: None})
        self._watches.add(watch)
        self._driver.open_watch(watch)

    def _close(self, *watches: WatchState) -> None:
        self._watches.difference_update(watches)
        self._driver.close_watch(*watches)

    def _stop(self) -> None:
        self._is_stopping = True
