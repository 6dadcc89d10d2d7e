"""Leases: the cluster deletes the keys of a lease when the client no longer renews it.

The threaded client starts threads only to renew leases, one for each lease (system_environment.py).
If such a thread fails, `is_alive` and `check` report that the lease is lost.

The client treats a lease as ended before the cluster does. The client counts the time to live from
the moment when it *sent* the last confirmed keep-alive, by a clock that cannot be set (`now`). The
cluster starts to count later, so the lease does not expire there while the client still relies on
it. This guarantee holds only while the process runs. A process that was stopped detects the loss at
its next check, not before.
"""

import logging
import os
import queue
import threading
import weakref
from abc import abstractmethod
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial

from metastore.client import ops
from metastore.client.connections.pending_request import PendingRequest
from metastore.client.errors import (
    ClientClosed,
    LeaseLost,
    MetastoreError,
    OutcomeUnknown,
    RequestRefused,
    Unavailable,
)
from metastore.client.process_bound import check_process
from metastore.client.recipes.coroutine_runner import run
from metastore.client.recipes.lease_entries import Entry, LeaseEntries
from metastore.client.results import (
    BatchResult,
    Done,
    KeepAlive,
    TxnResult,
    decode_call,
    decode_only,
    raise_if_refused,
)
from metastore.transport import clock
from metastore.transport.protocol.schema import Code, Operation

LOG = logging.getLogger("metastore.client")
KEEP_ALIVES_PER_TTL = 3
RETRY_S = 0.1  # seconds after a failed keep-alive until the next attempt


# Sends a request and waits for its end, for at most the given number of seconds.
Perform = Callable[[Sequence[Operation], float | None], PendingRequest]


class LeaseState(LeaseEntries):
    """The state of a lease as this client sees it. The leases of the threaded and the asyncio
    client share this class.

    `ttl_s` is the granted time to live in seconds. A lost lease stays lost, and a program that
    relied on it must start again with a new lease. Any thread can call the methods.
    """

    def __init__(
        self,
        lease_id: int,
        ttl_s: int,
        confirmed_at: float,
        now: Callable[[], float] = clock.now,
    ) -> None:
        """`confirmed_at` is in seconds of `now()`. At this time, the cluster had not yet started to
        count the time to live."""
        super().__init__()
        self.id = lease_id
        self._process_id = os.getpid()
        self.ttl_s = ttl_s
        self.now = now
        # Reentrant, because a signal handler can interrupt a method that holds the lock.
        self._lock = threading.RLock()
        self._ends_at = confirmed_at + ttl_s
        self._lost_reason = ""
        # Callbacks by owner.
        self._loss_callbacks: dict[object, Callable[[], object]] = {}

    @property
    def is_alive(self) -> bool:
        """True while the program can rely on the lease. Raises ClientMisused in a forked process,
        where nothing renews the lease."""
        return not self._lost_reason_now()

    def check(self) -> None:
        """Raises LeaseLost, with the reason, if the program can no longer rely on the lease."""
        if reason := self._lost_reason_now():
            raise LeaseLost(self.id, reason)

    def call_when_lost(self, owner: object, callback: Callable[[], object]) -> None:
        """Calls `callback` once when the lease is lost, unless the owner removes the callback
        before."""
        self._loss_callbacks[owner] = callback
        self._await_loss()

    def forget_callback(self, owner: object) -> None:
        """Removes the callback of the owner. Never blocks."""
        self._loss_callbacks.pop(owner, None)

    @abstractmethod
    def abandon(self) -> None:
        """Revokes the lease soon. Never blocks, because the garbage collector can call this method
        at any time."""

    @abstractmethod
    def _await_loss(self) -> None:
        """Ensures that `report_loss` is called when the lease is lost."""

    def report_entry_lost(self, entry: Entry) -> None:
        if (callback := self._loss_callbacks.pop(entry, None)) is not None:
            self._call_in_background(callback)

    @abstractmethod
    def _call_in_background(self, callback: Callable[[], object]) -> None:
        """Makes another thread or task call the callback."""

    def _report_to(self, callback: Callable[[], object]) -> None:
        callback()

    def report_loss(self) -> None:
        """Calls the callbacks if the lease is lost. Raises the errors of all callbacks together
        after the last one, so that Python reports them as errors of the thread or task."""
        errors = []
        while not self.is_alive and self._loss_callbacks:
            _, callback = self._loss_callbacks.popitem()
            try:
                self._report_to(callback)
            except Exception as error:
                errors.append(error)
        if errors:
            raise ExceptionGroup(f"callbacks for the lost lease {self.id:x} failed", errors)

    def remaining(self) -> float:
        """Returns the seconds for which the program can rely on the lease without another
        keep-alive. Returns 0.0 if the lease is lost."""
        return 0.0 if self._lost_reason_now() else max(0.0, self._ends_at - self.now())

    def _renewed(self, call: PendingRequest) -> int:
        """Processes a finished keep-alive and returns the granted time to live in seconds. Raises
        LeaseLost if the lease has ended."""
        ttl_s = decode_only(decode_call(call), KeepAlive).ttl_s
        if ttl_s <= 0:
            self._lose("it expired or was revoked")
        with self._lock:
            self._ends_at = max(self._ends_at, call.sent_at + ttl_s)
        self.check()
        return ttl_s

    @property
    def pause_s(self) -> float:
        """The seconds between two keep-alives."""
        return self.ttl_s / KEEP_ALIVES_PER_TTL

    @property
    def _attempt_s(self) -> float:
        """The seconds that one keep-alive may take. Several short attempts are better than a long
        one, because the time to live counts from the sending of the attempt that succeeds."""
        return min(self.pause_s, max(RETRY_S, self.remaining()))

    def _lost_reason_now(self) -> str:
        check_process(self._process_id)
        with self._lock:
            if not self._lost_reason and self.now() >= self._ends_at:
                # Permanent, even if a keep-alive succeeds later, because `is_alive` has already
                # been False.
                self._lost_reason = f"it was not renewed for {self.ttl_s} s"
            return self._lost_reason

    def _lose(self, reason: str) -> None:
        with self._lock:
            self._lost_reason = self._lost_reason or reason


class Lease(LeaseState):
    """A lease in the cluster. The end of a `with` block revokes the lease, which deletes its keys.
    Any thread can use a lease."""

    def __init__(
        self,
        perform: Perform,
        lease_id: int,
        ttl_s: int,
        confirmed_at: float,
        *,
        keep: Callable[["Lease"], object],
        now: Callable[[], float] = clock.now,
    ) -> None:
        """LeaseState describes `confirmed_at` and `now`. `keep` starts the thread that renews the
        lease, see LeaseEnvironment in coordination.py."""
        super().__init__(lease_id, ttl_s, confirmed_at, now)
        self._perform = perform
        self._start_keeping = keep
        self._is_renewed = False  # whether the thread sends keep-alives
        self._is_abandoned = False
        # A queue instead of an Event: a signal handler can interrupt `Event.set` and call it again,
        # which would block without end.
        self._wake_ups: queue.SimpleQueue[None] = queue.SimpleQueue()
        self._latest_thread: object = None  # the latest thread, or None
        self._has_thread = False
        self.on_unkept: Callable[[], object] = bool  # called when the thread ends

    def keep_alive_once(self, timeout_s: float | None = None) -> int:
        """Renews the lease once and returns the granted time to live in seconds. Raises LeaseLost
        if the lease has ended. Raises Unavailable if no node answers within `timeout_s` seconds."""
        self.check()
        ttl_s = self._renewed(self._perform([ops.lease_keep_alive(self.id)], timeout_s))
        run(self.look_after_entries())
        return ttl_s

    def keep_alive(self) -> None:
        """Starts a thread that renews the lease until it is revoked or lost."""
        self._is_renewed = True
        if not self._start_thread():
            self.wake()

    def stop_keep_alive(self) -> None:
        """Stops renewing the lease, which then expires. Does not wait for the thread."""
        self._is_renewed = False
        self.wake()

    def abandon(self) -> None:
        self._is_abandoned = True
        self.stop_keep_alive()

    def _await_loss(self) -> None:
        self._start_thread()

    def _start_thread(self) -> bool:
        """Returns False if the thread is already running."""
        with self._lock:
            if self._has_thread:
                return False
            self._has_thread = True
        self._latest_thread = self._start_keeping(self)
        return True

    def revoke(self, timeout_s: float | None = None) -> None:
        """Ends the lease and deletes its keys. Succeeds if the lease has already ended.

        The client treats the lease as lost from now on, even if this call raises Unavailable or
        OutcomeUnknown. In these cases the lease expires in the cluster later.
        """
        self._begin_revoking()
        with may_have_ended():
            decode_only(decode_call(self._perform([ops.lease_revoke(self.id)], timeout_s)), Done)

    def revoke_with(self, deletion: Operation) -> bool:
        """Carries out the deletion of a lock's entry, and revokes the lease in the same request.
        Returns False if the entry did not exist any more."""
        self._begin_revoking()
        return was_deleted(decode_call(self._perform([deletion, ops.lease_revoke(self.id)], None)))

    def _begin_revoking(self) -> None:
        self.forget_callback(self)
        self._lose("it was revoked")
        self.stop_keep_alive()

    def __enter__(self) -> "Lease":
        return self

    def __exit__(self, *_: object) -> None:
        with suppress(Unavailable, OutcomeUnknown, ClientClosed):  # then the lease expires
            self.revoke()

    def __del__(self) -> None:
        self._wake_ups.put(None)  # wakes the thread, which ends because the lease is gone

    # For the thread that renews the lease

    def wake(self) -> None:
        """Ends the pause of the thread. The thread then detects that the renewal was stopped or the
        client was closed. Never blocks."""
        self._wake_ups.put(None)

    def keeping(self) -> Callable[[], None]:
        """Returns the function that the thread runs. The function renews the lease until it is
        revoked or lost, and then reports the loss."""
        pause_s = min(self.pause_s, self.remaining())
        return partial(_keep_alive, weakref.ref(self), self._wake_ups, pause_s)

    def renew(self) -> float | None:
        """Sends the next keep-alive or handles the end of the lease. Returns the seconds until the
        next call, or None if the thread must end."""
        pause_s = None
        try:
            if (attempt := self.attempt_or_none()) is not None:
                pause_s = self.pause_after(partial(self._try, *attempt))
                if pause_s == self.pause_s:  # the cluster can be reached
                    renewed_at = self.now()
                    run(self.look_after_entries())
                    pause_s = max(0.0, pause_s - (self.now() - renewed_at))
            if pause_s is None:
                pause_s = self._pause_until_lost()
            if pause_s is None and self._is_abandoned and self.is_alive:
                LOG.warning("lock or election released, as its object is gone lease=%x", self.id)
                with suppress(MetastoreError):  # otherwise the lease expires
                    self.revoke()
        except BaseException as error:
            self._lose(f"its thread died of {error!r}")
            self.on_unkept()
            raise
        finally:
            if pause_s is None:
                self.report_loss()
        return pause_s

    def _pause_until_lost(self) -> float | None:
        """Returns the seconds until a lease that is not renewed ends. Returns None if no callback
        waits for this end. The thread then ends."""
        remaining_s = self.remaining()
        with self._lock:
            if remaining_s and self._loss_callbacks and not self._is_abandoned:
                return remaining_s
            self._has_thread = False
            self.on_unkept()
            return None

    def attempt_or_none(self) -> tuple[Operation, float] | None:
        """Returns the next keep-alive and the seconds that it may take. Returns None if the lease
        is lost or no longer renewed."""
        if not self._is_renewed or not self.is_alive:
            return None
        return ops.lease_keep_alive(self.id), self._attempt_s

    def pause_after(self, attempt: Callable[[], PendingRequest]) -> float | None:
        """Processes the keep-alive that `attempt` returns, or its error. Returns the seconds until
        the next keep-alive, or None if there will be none."""
        try:
            self._renewed(attempt())
        except LeaseLost:
            return None
        except Unavailable:
            return RETRY_S
        except MetastoreError as error:
            self._lose(f"it could not be kept alive: {error}")
            return None
        return self.pause_s

    def _try(self, operation: Operation, limit_s: float) -> PendingRequest:
        return self._perform([operation], limit_s)

    async def _attempt(self, *operations: Operation) -> PendingRequest:
        return self._perform(operations, self._attempt_s)

    def _call_in_background(self, callback: Callable[[], object]) -> None:
        threading.Thread(target=callback, name=f"metastore-lost-{self.id:x}", daemon=True).start()


def _keep_alive(
    lease: "weakref.ref[Lease]", wake_ups: "queue.SimpleQueue[None]", first_pause_s: float
) -> None:
    """Runs in the thread. The thread has only a weak reference to the lease, so a program that
    drops its client also drops the leases."""
    pause_s: float | None = first_pause_s
    while pause_s is not None:
        with suppress(queue.Empty):
            wake_ups.get(timeout=pause_s)
        found = lease()
        pause_s = None if found is None else found.renew()
        del found  # a reference would keep the lease in memory during the pause


@contextmanager
def may_have_ended() -> Iterator[None]:
    """Ignores the error of a revocation if the lease had already ended."""
    try:
        yield
    except RequestRefused as error:
        if error.code != Code.NOT_FOUND:
            raise


def was_deleted(results: Sequence[BatchResult]) -> bool:
    """Returns whether the first operation, a transaction, has deleted its key. Raises the error if
    the cluster refused one of the operations, unless the lease had already ended."""
    deletion, revocation = results
    with may_have_ended():
        raise_if_refused(revocation)
    return decode_only([deletion], TxnResult).succeeded
