"""The entries of locks and elections that are attached to one lease.

lease.py uses this module. After each keep-alive, the client checks these entries. Another program
can delete an entry while its lease continues. The client can also have failed to delete the entry
of a lock that the program has released.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable

from metastore.client import ops
from metastore.client.comparisons import Comparison
from metastore.client.connections.pending_request import PendingRequest
from metastore.client.errors import MetastoreError, OutcomeUnknown, Unavailable
from metastore.client.process_bound import ProcessBound
from metastore.client.results import TxnResult, decode_call, decode_only
from metastore.transport.protocol.schema import Operation


class Entry(ABC):
    """The entry of one lock or election. `is_gone` is True if the client has found that the entry
    was deleted."""

    is_gone = False
    revision = 0  # create revision of the entry, or 0 if the cluster has not confirmed the entry

    @abstractmethod
    def ownership(self) -> Comparison | None:
        """Returns the condition that the entry still belongs to this lock or election. Returns None
        if there cannot be an entry."""


class FinishingRelease:
    """Takes the place of an Entry while a keep-alive repeats the release of a lock."""


class LeaseEntries(ProcessBound, ABC):
    """The part of a lease that looks after its entries."""

    now: Callable[[], float]

    def __init__(self) -> None:
        # The user of each key; two locks of one name cannot use the same lease.
        self.places: dict[bytes, Entry | FinishingRelease] = {}
        # Deletions of entries that the cluster has not confirmed, by key.
        self._unreleased: dict[bytes, Operation] = {}

    @property
    @abstractmethod
    def pause_s(self) -> float:
        """The seconds between two keep-alives."""

    @abstractmethod
    async def _attempt(self, *operations: Operation) -> PendingRequest:
        """Sends a request and returns its end, after less than `pause_s` seconds."""

    @abstractmethod
    def report_entry_lost(self, entry: Entry) -> None:
        """Makes another thread or task call the callback for the loss of this entry, because the
        lease must still be renewed."""

    async def look_after_entries(self) -> None:
        """Must be called after each successful keep-alive. Takes less than one and a half times
        `pause_s`, and less than `pause_s` without replies."""
        if await self._has_finished_releases() and self.places:
            await self._find_lost()

    async def _find_lost(self) -> None:
        """Marks the entries that were deleted. Without a reply, the next keep-alive tries again."""
        entries = [entry for entry in list(self.places.values()) if isinstance(entry, Entry)]
        # An entry without a revision can still be on its way to the cluster.
        held = [entry for entry in entries if entry.revision and not entry.is_gone]
        checks = [(entry, entry.ownership()) for entry in held]
        present = [(entry, check) for entry, check in checks if check is not None]
        if not present:
            return
        try:
            results = decode_call(await self._attempt(*(ops.txn(check) for _, check in present)))
        except MetastoreError:
            return
        for (entry, _), result in zip(present, results, strict=True):
            if isinstance(result, TxnResult) and not result.succeeded:
                entry.is_gone = True
                self.report_entry_lost(entry)

    def release_later(self, key: bytes, condition: Comparison | None) -> None:
        """Makes the next keep-alives delete the entry of a lock or an election, if `condition`
        holds. Never blocks."""
        if condition is not None:
            self._unreleased[key] = ops.txn(condition, [ops.delete(key)])

    async def finish_release(self, key: bytes) -> None:
        """Deletes the entry if `release_later` was called for the key. The caller must own the key
        in `places`. Raises Unavailable or OutcomeUnknown.

        After a confirmed deletion, the cluster refuses the earlier one, because both have numbers
        of the client's session."""
        if (deletion := self._unreleased.get(key)) is not None:
            decode_only(decode_call(await self._attempt(deletion)), TxnResult)
            del self._unreleased[key]

    async def _has_finished_releases(self) -> bool:
        """Repeats releases. Returns False if the cluster does not confirm one of them, or if the
        next keep-alive is soon due."""
        stop_at = self.now() + self.pause_s / 2
        for key in list(self._unreleased):
            if self.now() >= stop_at:
                return False
            claim = FinishingRelease()
            if self.places.setdefault(key, claim) is not claim:
                continue
            try:
                await self.finish_release(key)
            except (Unavailable, OutcomeUnknown):
                return False
            except MetastoreError:
                continue  # refused; this must not prevent the search for lost entries
            finally:
                del self.places[key]
        return self.now() < stop_at
