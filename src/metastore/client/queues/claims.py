"""Claims messages and ends their claims, many in one request.

Each claimed message has an entry under the shared lease (recipes/holder.py). If a message loses its
entry before it has an ending, leases/keeper.py returns it to the queue, which costs no attempt.
"""

from collections.abc import Iterable, Sequence
from typing import Generic, NamedTuple, TypeVar

from metastore.client import ops
from metastore.client.comparisons import lease_of, version
from metastore.client.leases.lease_state import LeaseEntry
from metastore.client.queues.message import BaseMessage, QueueRules
from metastore.client.queues.waiting import Outlook
from metastore.client.recipes.backend import Backend
from metastore.client.recipes.holder import Holder, deletion_of, from_reserve
from metastore.client.results import (
    BatchResult,
    ClaimResult,
    TxnResult,
    decode_only,
    raise_if_refused,
)
from metastore.transport.protocol.operations import CLAIMED_MAX, Claim, Operation, Settle
from metastore.transport.protocol.queue_keys import TAKEN

ENDINGS_MAX = 1000  # in one request
NOTES_BYTES_MAX = 256 << 10  # a request takes no further ending after so many bytes

AnyMessage = TypeVar("AnyMessage", bound=BaseMessage)


class Ended(NamedTuple):
    """A message that has given up its entry, and whose ending has not been sent."""

    message: BaseMessage
    entry: LeaseEntry
    ending: Settle


def end(message: BaseMessage, entry: LeaseEntry, ending: Settle) -> Ended:
    """From now on, the keeper sends the ending unless the caller does so in time."""
    entry.ending = ending
    message._entry = None
    return Ended(message, entry, ending)


def give_back(messages: Iterable[BaseMessage]) -> None:
    """Leaves messages that the program has not received to the keeper."""
    for message in messages:
        entry, message._entry = message._entry, None
        if entry is not None:
            entry.ending = None
            entry.abandon()


def first_request(ended: Sequence[Ended]) -> int:
    """Returns how many of the endings fit into one request."""
    size = 0
    for count, one in enumerate(ended):
        if count == ENDINGS_MAX or size >= NOTES_BYTES_MAX:
            return count
        size += len(one.ending.note)
    return len(ended)


def _give_entry(message: BaseMessage, pending: LeaseEntry, revision: int) -> LeaseEntry:
    entry = message._entry = LeaseEntry(message, pending.lease, pending.caller)
    message._lease_id = pending.lease.id
    entry.confirm(message._rules.prefix + TAKEN + message._place, revision)
    # Set before the checks, because the keeper does the same in the other order.
    entry.is_held = True
    pending.lease.entries[entry] = None
    return entry


class Exchange(Holder, Generic[AnyMessage]):
    """One request that ends messages, claims others, or both. If it fails, the keeper repeats the
    endings.

    Attributes:
        taken: The claimed messages. The caller must end them or give them back, also after an
            exception.
        lost: The endings whose claims had already ended.
    """

    _kind = "claim"

    def __init__(self, backend: Backend, ended: Sequence[Ended] = ()) -> None:
        super().__init__(backend)
        self.taken: list[AnyMessage] = []
        self.lost: list[Ended] = []
        self._ended = ended

    async def settle(self) -> None:
        """Sends only the endings."""
        if self._ended:
            await self._perform(())

    async def claim(
        self, kind: type[AnyMessage], limit: int, outlook: Outlook, others: Sequence[Outlook] = ()
    ) -> None:
        """Claims at most `limit` messages in the queue of `outlook`. Updates all outlooks."""
        rules = outlook.rules

        async def claim(entry: LeaseEntry) -> bool:
            def make() -> list[Operation]:
                entry.lease.queues.add(rules.prefix)
                looks = (Claim(other.rules.prefix, 0, 0) for other in others)
                return [Claim(rules.prefix, min(limit, CLAIMED_MAX), entry.lease.id), *looks]

            sent_at = self._backend.now()
            results = await self._keeper.write(entry, make, self._perform)
            claimed = [decode_only([result], ClaimResult) for result in results]
            self._hold(entry, kind, rules, claimed[0])
            for one, result in zip((outlook, *others), claimed, strict=True):
                one.on_claim(result, sent_at)
            return False  # the entry has only protected the claims while they were unknown

        try:
            await self._take(self._keeper.shared_lease(rules.ttl_s), claim)
        finally:
            self._abandon_endings()

    async def reclaim(self, message: BaseMessage) -> None:
        """Claims a message again after the loss of its lease, unless it is gone or another worker
        has it. `message.is_held` tells the result. This counts as no attempt."""
        if message._new_timelines != self._keeper.new_timelines:
            return  # its key can belong to another message now
        rules = message._rules
        place, key = rules.prefix + message._place, rules.prefix + TAKEN + message._place

        async def claim(entry: LeaseEntry) -> bool:
            def make() -> list[Operation]:
                entry.lease.queues.add(rules.prefix)
                put = from_reserve(ops.put(key, str(message._claimed_ms), lease=entry.lease))
                # The cluster ends a lease later than its holder, so the old claim can still exist.
                free_or_own = (version(key) == 0, lease_of(key) == message._lease_id)
                return [ops.txn([version(place) > 0, one], [put]) for one in free_or_own]

            results = await self._keeper.write(entry, make, self._perform)
            if done := [txn for one in results if (txn := decode_only([one], TxnResult))]:
                held = _give_entry(message, entry, done[-1].revision)
                held.ending = deletion_of(held)
            entry.forget()
            return False

        await self._take(self._keeper.shared_lease(rules.ttl_s), claim)

    def _hold(
        self, pending: LeaseEntry, kind: type[AnyMessage], rules: QueueRules, claimed: ClaimResult
    ) -> None:
        for row in claimed.messages:
            message = kind(self._backend, rules, row, claimed)
            self.taken.append(message)
            _give_entry(message, pending, claimed.revision)
        pending.forget()
        if claimed.messages:
            self._keeper.check_open()
            pending.check()

    async def _perform(self, operations: Sequence[Operation]) -> list[BatchResult]:
        """Sends the endings before the operations, and returns the results of the latter."""
        ended = self._ended
        try:
            results = await self._backend.perform([*(one.ending for one in ended), *operations])
            for (message, entry, ending), result in zip(ended, results, strict=False):
                raise_if_refused(result)
                entry.forget()
                if result:
                    message._on_settled(ending)
                else:
                    self.lost.append(Ended(message, entry, ending))
            self._ended = ()
            return results[len(ended) :]
        finally:
            self._abandon_endings()

    def _abandon_endings(self) -> None:
        for one in self._ended:
            one.entry.abandon()
        self._ended = ()
