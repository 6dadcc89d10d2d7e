"""The thread of a prefetcher, which sends all its requests. prefetcher.py has the locking.

Each request removes all messages that were acknowledged since the last one, and takes as many as
the prefetch count allows, so batches grow with the load.

The library runs a prefetched message even if its lease has been lost. After an outage, the loop
therefore reclaims its messages, and leaves the other workers a grace period to do the same.
"""

import math
import threading
from collections.abc import Callable, Collection, Iterable, KeysView, Mapping, Sequence
from contextlib import ExitStack, suppress

from metastore.activity.queues import ConsumerRecord
from metastore.client import ops
from metastore.client.errors import (
    ClientClosed,
    LeaseLost,
    OperationalError,
    OutcomeUnknown,
    PermissionDenied,
    Unavailable,
)
from metastore.client.leases.lease_state import LeaseState, Validity
from metastore.client.process.coroutine_runner import run
from metastore.client.queues.claimed import ClaimedMessage, Settlement
from metastore.client.queues.claims import ClaimRequest, give_back
from metastore.client.queues.presence import Presence
from metastore.client.queues.queue_rules import QueueRules
from metastore.client.queues.queue_set import QueueSet
from metastore.client.queues.taking import Receiver
from metastore.client.recipes.backend import Backend
from metastore.client.results import RangeResult, decode_only
from metastore.client.runs.dispatcher import LOG
from metastore.integrations.celery_prefetch.prefetch_machine import (
    HELD,
    SENT,
    UNSENT,
    Disposition,
    Event,
    State,
)
from metastore.integrations.celery_prefetch.prefetcher import DELIVERY_LIMIT, Prefetcher
from metastore.transport.protocol.operations import Ending
from metastore.transport.protocol.queue_keys import BODIES, stored_id

REJECTED = "the task killed its process, exceeded its time limit, or raised Reject"
GRACE_S = 3.0  # after a late lease renewal, the worker takes no new messages for this long


class PrefetchLoop:
    """Takes and settles messages until the prefetcher closes. Only its own thread uses its fields.

    Args:
        default_queue: Sends the requests that concern no particular queue. It need not be consumed.
        record: Describes the worker to operators.
        on_return: Called when the store is back after an outage or a restore.
        on_error: Called with the error that has ended the thread.
    """

    def __init__(
        self,
        prefetcher: Prefetcher,
        default_queue: Receiver,
        record: ConsumerRecord,
        *,
        on_return: Callable[[], object],
        on_error: Callable[[Exception], object],
    ) -> None:
        self._prefetcher = prefetcher
        self._control = prefetcher.control
        self._default_queue = default_queue
        self._backend = default_queue.backend
        self._on_return = on_return
        self._on_error = on_error
        self._presences = Presences(self._backend, record, on_lost=self._control.wake)
        self._queue_set = QueueSet(self._backend)

    def start(self) -> None:
        threading.Thread(target=self._run, name="metastore-prefetcher", daemon=True).start()

    def _run(self) -> None:
        try:
            while not self._control.is_closed:
                try:
                    self._step()
                except OperationalError as error:
                    LOG.warning("cannot take or settle messages, retrying: error=%s", error)
                    self._control.back_off()
        except ClientClosed:
            pass
        except Exception as error:
            LOG.exception("prefetcher thread failed")
            self._on_error(error)
        finally:
            self._queue_set.end_wait()
            self._presences.withdraw_all()
            self._control.close()

    def _step(self) -> None:
        """Waits for work, recovers from an outage, sends the outcomes, and takes new messages."""
        prefetcher = self._prefetcher
        is_in_grace = self._presences.is_in_grace()
        queues = prefetcher.begin_step(is_in_grace=is_in_grace)
        try:
            self._update_queue_set(queues)
            if self._presences.has_lost_key() or self._control.has_outage or is_in_grace:
                self._recover()
            self._announce(queues)
            if prefetcher.space.is_paused and queues:
                prefetcher.space.probe(queues[0])
            capacity = prefetcher.begin_take(queues, self._presences.is_stable)
            acks = [message.end(Ending.DONE) for message in self._collect_outcomes()]
            if capacity:
                self._acknowledge_and_take(acks, queues[0], capacity)
            else:
                self._queue_set.end_wait()
                self._acknowledge(acks)
            while prefetcher.is_stopping and (resets := prefetcher.next_claim_count_resets()):
                run(self._backend.perform(resets))
        finally:
            self._control.end_step()

    def _update_queue_set(self, queues: Sequence[Receiver]) -> None:
        # A new prefetch count can come with new objects for the same queues.
        if (rules := [queue.rules for queue in queues]) != self._queue_set.queues:
            self._queue_set.end_wait()
            self._queue_set = QueueSet(self._backend, rules)
        self._queue_set.in_order = self._prefetcher.config.in_order

    def _announce(self, queues: Sequence[Receiver]) -> None:
        """Makes the worker's consumer keys match its queues."""
        wanted = {queue.rules.name: queue.rules for queue in queues}
        if unwanted := self._presences.queues() - wanted.keys():
            # A worker that stops still runs its last messages.
            busy = {message.queue for message in self._prefetcher.having(*HELD)}
            self._presences.withdraw(unwanted - busy)
        for name in wanted.keys() - self._presences.queues():
            self._presences.announce(wanted[name], self._prefetcher.config.prefetch_count or 1)

    def _collect_outcomes(self) -> list[ClaimedMessage]:
        """Sends the unfinished messages back, and returns the messages to acknowledge."""
        batch = self._prefetcher.next_batch()
        _warn_of_loss(batch.skipped)
        done_too_late = [message for message in batch.done if not message.is_not_lost]
        _warn_of_loss(done_too_late, "may be processed again")
        _return_to_queues(batch.unfinished)
        return batch.done

    def _acknowledge(self, acks: Sequence[Settlement]) -> None:
        self._decide_starts(refused=run(self._default_queue.settle(acks)))
        if self._presences.is_stable():
            self._prefetcher.handle(Event.CONFIRM, self._prefetcher.having(State.DONE_SENT))

    def _acknowledge_and_take(
        self, acks: Sequence[Settlement], queue: Receiver, count: int
    ) -> None:
        """If no message is ready, waits until one is, or until the loop is woken."""
        prefetcher = self._prefetcher
        # Do not wait for messages if the loop was woken before `begin_take` made the wait
        # interruptible, or if a task is waiting to start.
        wait_s = 0 if self._control.is_woken or prefetcher.having(State.START_SENT) else None
        refused = set[ClaimedMessage]()
        taken = run(queue.take_from(self._queue_set, count, wait_s, acks, on_lost=refused.update))
        try:
            self._decide_starts(refused)
            if taken and not prefetcher.space.admits(taken, queue):
                _return_to_queues(dict.fromkeys(taken, "release"))
                taken = []
            # Shortly after an outage, another worker may still be running the messages just
            # claimed.
            if not self._presences.is_stable():
                _return_to_queues(dict.fromkeys(taken, "release"))
                return
            prefetcher.handle(Event.CONFIRM, prefetcher.having(State.DONE_SENT))
            if settlements := prefetcher.set_aside_poison(taken):
                run(self._default_queue.settle(settlements))
            prefetcher.deliver(taken)
        except OperationalError:
            give_back(taken)
            raise

    def _decide_starts(self, refused: Collection[ClaimedMessage]) -> None:
        """A refused message still runs if it has left the store, because the renewer can have sent
        the same acknowledgement first."""
        self._skip_if(lambda message: message in refused and self._is_stored(message))
        self._prefetcher.handle(Event.START, self._prefetcher.having(State.START_SENT))

    def _skip_if(self, is_lost: Callable[[ClaimedMessage], bool]) -> None:
        lost = list(filter(is_lost, self._prefetcher.having(State.START_SENT)))
        self._prefetcher.handle(Event.SKIP, lost)
        _warn_of_loss(lost)

    def _recover(self) -> None:
        """Runs when the store is back. It runs again during the grace period, because another
        worker can have taken a message for a moment."""
        with suppress(PermissionDenied):
            self._read(self._default_queue.rules.prefix)  # raises Unavailable during the outage
        self._control.end_outage()
        has_lost_key = self._presences.has_lost_key()
        for message in self._prefetcher.having(*SENT, *HELD, *UNSENT):
            if not message.is_not_lost:
                run(ClaimRequest(self._backend).reclaim(message))
        self._on_return()
        self._skip_if(self._is_taken_by_another)
        unconfirmed = self._prefetcher.having(*SENT)
        acks = [message.end(Ending.DONE) for message in unconfirmed if message.is_not_lost]
        self._decide_starts(refused=run(self._default_queue.settle(acks)))
        if has_lost_key:
            self._queue_set.reset()  # the store may have been restored to an older state
            self._presences.withdraw_all()  # the caller's next `_announce` recreates the keys

    def _is_taken_by_another(self, message: ClaimedMessage) -> bool:
        return any(claim.lease != message.lease_id for claim in self._read(message.claim_key))

    def _is_stored(self, message: ClaimedMessage) -> bool:
        return self._read(message.rules.prefix + BODIES + stored_id(message.id)).count > 0

    def _read(self, key: bytes) -> RangeResult:
        results = run(self._backend.perform([ops.range(key, keys_only=True)]))
        return decode_only(results, RangeResult)


class Presences:
    """A worker's consumer key in each of its queues. The keys share the lease of the messages, so
    they also show whether the worker has been through an outage."""

    def __init__(
        self, backend: Backend, record: ConsumerRecord, on_lost: Callable[[], None]
    ) -> None:
        self._backend = backend
        self._record = record
        self._on_lost = on_lost
        self._by_queue: dict[str, Presence] = {}
        self._leases: set[LeaseState] = set()  # usually, all queues share one lease
        self._grace_ends_at = -math.inf

    def queues(self) -> KeysView[str]:
        return self._by_queue.keys()

    def announce(self, rules: QueueRules, concurrency: int) -> None:
        presence = Presence(self._backend, self._on_lost)
        run(presence.announce(rules, concurrency, self._record))
        self._by_queue[rules.name] = presence
        self._leases.add(presence.lease)

    def withdraw(self, queues: set[str]) -> None:
        for queue in queues:
            self._by_queue.pop(queue).withdraw()
        self._leases = {presence.lease for presence in self._by_queue.values()}

    def withdraw_all(self) -> None:
        # Update the grace period now, because it is computed from the leases that are dropped
        # below.
        self._extend_grace()
        self.withdraw(set(self._by_queue))

    def has_lost_key(self) -> bool:
        """Unlike `is_stable`, also notices a deleted key, but costs time for each queue."""
        return not all(presence.is_not_lost for presence in self._by_queue.values())

    def is_stable(self) -> bool:
        """Returns whether the grace period is over, and no lease is lost."""
        if self.is_in_grace():
            return False
        return all(lease.validity is not Validity.LOST for lease in self._leases)

    def is_in_grace(self) -> bool:
        self._extend_grace()
        return self._backend.now() < self._grace_ends_at

    def _extend_grace(self) -> None:
        for lease in self._leases:
            self._grace_ends_at = max(self._grace_ends_at, lease.overdue_at + GRACE_S)


def _warn_of_loss(lost: Iterable[ClaimedMessage], effect: str = "is left to other workers") -> None:
    text = f"message lease lost, so the message {effect}: queue=%r id=%s"
    for message in lost:
        LOG.warning(text, message.queue, message.id)


def _return_to_queues(outcomes: Mapping[ClaimedMessage, Disposition]) -> None:
    with suppress(Unavailable, OutcomeUnknown), ExitStack() as stack:
        # If an error ends the loop, the renewer returns the remaining messages.
        stack.callback(give_back, outcomes)
        for message, outcome in outcomes.items():
            with suppress(LeaseLost):
                if outcome == "release":
                    run(message.finish(Ending.RELEASE))
                elif outcome == "reject":
                    run(message.reject(REJECTED, DELIVERY_LIMIT))
                else:
                    run(message.fail("it was requeued" if outcome == "requeue" else outcome))
