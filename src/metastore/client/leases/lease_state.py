"""The client's record of one lease, and of the locks, messages and registrations that use it.

The client treats a lease as ended before the cluster does. The client counts the time to live from
the moment when it *sent* the last confirmed keep-alive, by a clock that cannot be set. The cluster
starts to count later, so the lease does not expire there while the client still relies on it. A
process that was stopped detects the loss at its next check, not before.

Any thread can use these objects. renewer.py sends the requests.
"""

import itertools
import math
import os
import threading
import weakref
from collections import deque
from collections.abc import Callable
from typing import Protocol

from metastore.client.comparisons import Comparison, create_revision, lease_of
from metastore.client.errors import LeaseLost
from metastore.client.log import LOG
from metastore.transport.protocol.operations import Operation

KEEP_ALIVES_PER_TTL = 3
ENDED = "it expired or was revoked"
NEW_TIMELINE = "the store was restored or replaced"
CLOSED = "the client was closed"


class LeaseState:
    """One lease. All keys of a lease with `is_shared` are LeasedKeys, and the program cannot see
    such a lease. A lost lease stays lost."""

    def __init__(
        self, lease_id: int, ttl_s: int, now: Callable[[], float], *, is_shared: bool = False
    ) -> None:
        self.id = lease_id
        self.ttl_s = ttl_s
        self.now = now
        self.is_shared = self.is_renewed = is_shared
        self.ends_at = math.inf  # until the cluster has confirmed the lease
        self.used_at = now()  # when the lease last had a LeasedKey
        self.revision = 0  # of the store, at the last confirmation
        self.leased_keys: dict[LeasedKey, None] = {}
        self.by_key: dict[bytes, LeasedKey] = {}
        self.numbers = itertools.count(1)  # for the keys of locks
        self.queues: set[bytes] = set()  # the prefixes of those in which it can have claims
        self.has_keys = False  # whether a LeasedKey has ever tried to write a key
        self.endings: deque[Operation] = deque()  # releases that the cluster has not confirmed
        self.kept_object: object = None  # a Lease that must live without the program's reference
        self.is_kept = False  # whether the renewer has begun to look after the lease
        self.is_due = False  # whether the renewer must look at the lease now
        self.wake: Callable[[], None] = lambda: None  # wakes the renewer; never blocks
        self._process_id = os.getpid()
        # Reentrant, because a signal handler can interrupt a method that holds the lock.
        self._lock = threading.RLock()
        self._lost_reason = ""
        self._overdue_at = -math.inf

    @property
    def is_granted(self) -> bool:
        return self.ends_at != math.inf

    @property
    def interval_s(self) -> float:
        """The seconds between two keep-alives."""
        return self.ttl_s / KEEP_ALIVES_PER_TTL

    @property
    def overdue_at(self) -> float:
        """The last time at which the lease was close to its end. The same outage can have ended the
        leases of other clients."""
        now = self.now()
        return now if self.ends_at - now < self.interval_s else self._overdue_at

    @property
    def lost_reason(self) -> str:
        """Why the program can no longer rely on the lease, or "" while it can."""
        if os.getpid() != self._process_id:
            return "it belongs to the parent process"
        with self._lock:
            if not self._lost_reason and self.now() >= self.ends_at:
                self._lost_reason = f"it was not renewed for {self.ttl_s} s"
            return self._lost_reason

    def confirm(self, ttl_s: int, sent_at: float, revision: int) -> None:
        """Records a grant or a keep-alive. At `sent_at`, its request had not been sent yet."""
        with self._lock:
            if not self.lost_reason:
                self._overdue_at = self.overdue_at
                earlier = self.ends_at if self.is_granted else -math.inf
                self.ttl_s, self.ends_at = ttl_s, max(earlier, sent_at + ttl_s)
                self.revision = max(self.revision, revision)

    def lose(self, reason: str) -> None:
        self._lost_reason = self.lost_reason or reason
        self.wake()

    def remove(self, leased: "LeasedKey") -> None:
        self.leased_keys.pop(leased, None)
        if self.by_key.get(leased.key) is leased:
            self.by_key.pop(leased.key, None)
        self.used_at = self.now()


class Owner(Protocol):
    """An object of the program that can have a LeasedKey; see recipes/holder.py."""

    _leased: "LeasedKey | None"

    def _on_loss(self, leased: "LeasedKey") -> None: ...


class LeasedKey:
    """One acquisition: the key of a lock, of a taken message or of a registration. The LeasedKey of
    a Lease object has no key. `caller` identifies the thread or the asyncio task that has made
    it."""

    def __init__(self, owner: Owner, lease: LeaseState, caller: object) -> None:
        self.owner = weakref.ref(owner)
        self.lease = lease
        self.caller = caller
        self.thread = threading.current_thread()
        self.process_id = os.getpid()
        self.key = b""
        self.revision = 0  # at which the key was written, or 0 if this is not confirmed
        self.writes_after = math.inf  # a revision, while the write of the key is in flight
        self.ending: Operation | None = None  # releases the LeasedKey, and does no harm if repeated
        self.is_held = False  # the program has got the lock, the message and so on
        self.is_in_block = False  # of a `with` statement
        self.protects_work = True  # after an early release, two processes could do the same work
        self.unwanted_since = math.inf
        self.lost_reason = ""  # of the key; the lease has its own
        self.shown_as = ""  # names the LeasedKey in the log; if it is empty, a loss is not logged

    @property
    def is_wanted(self) -> bool:
        """Whether the owner still exists and uses this LeasedKey. So the owner can end a LeasedKey
        with one assignment, which no KeyboardInterrupt can cut in two."""
        owner = self.owner()
        return owner is not None and owner._leased is self

    @property
    def is_lost(self) -> bool:
        return bool(self.lost_reason or self.lease.lost_reason)

    @property
    def ownership(self) -> list[Comparison]:
        """The condition that the key still belongs to this LeasedKey."""
        return [lease_of(self.key) == self.lease.id, create_revision(self.key) <= self.revision]

    def check(self) -> None:
        """Raises LeaseLost if the program can no longer rely on the LeasedKey."""
        if reason := self.lease.lost_reason or self.lost_reason:
            self._log_loss()
            raise LeaseLost(self.lease.id, reason)

    def confirm(self, key: bytes, revision: int) -> None:
        """Records that the cluster has written the key."""
        self.key = key
        self.revision = revision
        self.writes_after = math.inf
        other = self.lease.by_key.get(key)
        self.lease.by_key[key] = self
        if other is not None and other is not self:
            other.lose(f"this client has overwritten its key {key!r}")

    def lose(self, reason: str = "") -> None:
        self.lost_reason = self.lost_reason or reason or f"its key {self.key!r} was deleted"
        self.lease.wake()

    def forget(self) -> None:
        """Ends a LeasedKey that has no key in the store."""
        self.lease.remove(self)

    def abandon(self) -> None:
        """Ends a LeasedKey whose key may exist. The renewer deletes the key. Never blocks."""
        if self in self.lease.leased_keys and self.process_id == os.getpid():
            if self.ending is not None:
                self.lease.endings.append(self.ending)
            self.forget()
            self.lease.is_due = True
            self.lease.wake()

    def report_loss(self) -> None:
        owner = self.owner()
        if owner is not None and owner._leased is self and self.is_held:
            owner._on_loss(self)
            self._log_loss()

    def _log_loss(self) -> None:
        """Logs once, whether the program or the renewer finds the loss first."""
        reason = self.lease.lost_reason or self.lost_reason
        if self.is_held and reason not in ("", CLOSED) and self.process_id == os.getpid():
            shown_as, self.shown_as = self.shown_as, ""
            if shown_as:
                error = LeaseLost(self.lease.id, reason)
                LOG.error("this process has lost %s", shown_as, exc_info=error)
