"""The coroutine that renews one lease, in the lease renewer's thread.

Until the lease is lost, `_choose_step` picks a Step and its deadline, and `_carry_out` performs it.
Other threads end a pause with `LeaseState.wake`, which makes the task choose again.
"""

import math
from collections.abc import Sequence
from contextlib import suppress
from enum import Enum, auto
from typing import Protocol

from metastore.client import ops
from metastore.client.errors import ClientClosed, MetastoreError, OutcomeUnknown, Unavailable
from metastore.client.leases.background import Background, BackgroundEnvironment, pause
from metastore.client.leases.lease_state import (
    ENDED,
    EXPIRED,
    NEW_TIMELINE,
    LeasedKey,
    LeaseState,
    Validity,
)
from metastore.client.leases.sweep import list_keys, reconcile
from metastore.client.leases.takers import TakerKeys
from metastore.client.process.log import LOG
from metastore.client.results import BatchResult, KeepAlive, decode_only
from metastore.transport.protocol.operations import Operation

KEYS_POLL_S = 4.0  # check a lease's keys this often, even if its keep-alives are less frequent
RETRY_S = 0.1  # delay before retrying a failed keep-alive or an unfinished sweep
# Extra time for the node to reply after this process was starved or the node was loading.
GRACE_S = 5.0
ATTEMPT_S = GRACE_S / 2  # the time for one attempt to resolve a doubt
# While a request waits, the client pings its node once per second (connections/health.py).
SILENCE_S_MIN = 1.5
# A step of the renewer that ends this late shows that the process was starved. A step of a valid
# lease takes at most a third of the TTL, so this must be less than a third of the shortest TTL.
STARVED_S = 0.25


class Step(Enum):
    """The steps of a lease task, the most urgent one first."""

    EXPIRE = auto()  # give up a lease that is in doubt
    RESOLVE_DOUBT = auto()  # ask the node whether the lease still exists
    RENEW = auto()  # send a keep-alive, repeat unconfirmed releases, and sweep (sweep.py)
    FINISH_SWEEP = auto()  # sweep again, because the last sweep may have left a stray key
    REST = auto()  # pause until the next keep-alive is due, and check the keys of a long lease


class Renewer(Protocol):
    """The part of LeaseRenewer that its tasks use."""

    environment: BackgroundEnvironment

    async def perform(
        self, operations: Sequence[Operation], deadline: float | None = None
    ) -> list[BatchResult]: ...
    def drop_if_idle(self, lease: LeaseState) -> bool: ...
    def stop_sharing(self, lease: LeaseState) -> None: ...
    def remove(self, lease: LeaseState) -> None: ...
    def unpin_unwanted(self) -> None: ...


class LeaseTask:
    """The renewal of one lease."""

    def __init__(self, lease: LeaseState, renewer: Renewer, background: Background) -> None:
        self._lease = lease
        self._renewer = renewer
        self._background = background
        self._renew_at = math.inf  # when the next keep-alive is due
        self._grace_ends_at = -math.inf  # a lease that is in doubt does not expire before this time
        self._is_sweep_unfinished = False  # whether the last sweep may have left a stray key
        self._takers = TakerKeys(lease, renewer.environment)

    async def run(self) -> None:
        """Renews the lease until it is lost, and then reports the loss."""
        lease = self._lease
        failure = None
        try:
            await self._renew_until_lost()
        except Exception as error:
            lease.lose(f"it could not be renewed: {error}")
            failure = None if isinstance(error, MetastoreError) else error
        lease.protection.end()
        self._renewer.remove(lease)
        self._renewer.unpin_unwanted()
        # Collected first, because `report_losses` removes the keys from the lease.
        held = [
            leased for leased in list(lease.leased_keys) if leased.is_held and leased.protects_work
        ]
        lease.report_losses()
        if failure is not None:  # raised only now, so that the lost keys are reported first
            raise failure
        if lease.is_shared and lease.lost_reason == NEW_TIMELINE:
            await self._revoke_after(held)

    async def _renew_until_lost(self) -> None:
        lease = self._lease
        confirmed_at = lease.ends_at - lease.ttl_s  # infinite if the lease is not granted yet
        self._renew_at = min(lease.now(), confirmed_at) + lease.interval_s
        deadline = self._renew_at
        while (validity := lease.validity) is not Validity.LOST:
            now = lease.now()
            was_starved = now > deadline + STARVED_S
            if was_starved or self._renewer.environment.is_loading():
                self._grace_ends_at = now + GRACE_S
            lease.report_losses()
            lease.prune_protection()
            step, deadline = self._choose_step(validity, now)
            await self._carry_out(step, now, deadline)

    def _choose_step(self, validity: Validity, now: float) -> tuple[Step, float]:
        """Returns the next step, and the time by which it should end. Changes nothing."""
        lease = self._lease
        if validity is Validity.IN_DOUBT:
            # A node that answers keeps the lease, even if a slow disk or a large delete delays it.
            silent_s = now - self._background.driver.heard_at
            if silent_s < max(SILENCE_S_MIN, lease.ttl_s - lease.interval_s):
                return Step.RESOLVE_DOUBT, now + max(ATTEMPT_S, lease.ttl_s)
            if now < self._grace_ends_at:
                return Step.RESOLVE_DOUBT, now + ATTEMPT_S
            return Step.EXPIRE, now
        if lease.is_due or now >= self._renew_at:
            return Step.RENEW, min(now + lease.interval_s, lease.ends_at)
        if self._is_sweep_unfinished:
            return Step.FINISH_SWEEP, min(self._renew_at, lease.ends_at)
        return Step.REST, min(self._renew_at, lease.ends_at)

    async def _carry_out(self, step: Step, now: float, deadline: float) -> None:
        lease = self._lease
        match step:
            case Step.EXPIRE:
                lease.lose(EXPIRED.format(lease.ttl_s))
            case Step.RESOLVE_DOUBT:
                self._renew_at = now  # a renewal follows as soon as the doubt has ended
                lease.protection.refresh()
                await self._resolve_doubt(deadline)
            case Step.RENEW:
                lease.is_due = False
                lease.protection.refresh()
                self._renew_at = await self._renew_and_sweep()
            case Step.FINISH_SWEEP:
                await self._finish_sweep(deadline)
            case Step.REST:
                await self._rest(deadline)

    async def _resolve_doubt(self, deadline: float) -> None:
        """Makes one attempt, after which the lease is valid, lost or still in doubt."""
        lease, perform = self._lease, self._renewer.perform
        try:
            # A read needs no sync, so it reveals a loss even if every keep-alive takes too long.
            if (listed := await list_keys(lease, perform, deadline)) is None:
                return
            reconcile(lease, listed)
            lease.report_losses()
            sent_at = lease.now()
            results = await perform([ops.lease_keep_alive(lease.id)], deadline)
            renewed = decode_only(results, KeepAlive)
            if renewed.ttl_s <= 0:
                lease.lose(ENDED)
            elif (listed := await list_keys(lease, perform, deadline)) is not None:
                lease.end_doubt(sent_at, listed.revision, listed.keys)
        except Unavailable, OutcomeUnknown:
            await pause(lease.now() + RETRY_S)

    async def _renew_and_sweep(self) -> float:
        """Renews the lease and reconciles its keys. Returns when the next renewal is due."""
        lease = self._lease
        due_at = lease.now() + lease.interval_s
        lease.release_unwanted()
        self._renewer.unpin_unwanted()
        try:
            if self._renewer.drop_if_idle(lease):
                await self._renewer.perform([ops.lease_revoke(lease.id)], due_at)
                return due_at
            if lease.is_renewed:
                # Several short attempts are better than a long one, because the time to live
                # counts from the sending of the attempt that succeeds.
                was_granted, sent_at = lease.is_granted, lease.now()
                renewal = [ops.lease_keep_alive(lease.id)]
                (renewed,) = await self._renewer.perform(renewal, min(due_at, lease.ends_at))
                if not record_keep_alive(lease, renewed, sent_at) and was_granted:
                    lease.lose(ENDED)
            if lease.is_granted and not lease.lost_reason:
                await self._sweep(min(due_at, lease.ends_at))
        except Unavailable, OutcomeUnknown:
            return lease.now() + RETRY_S
        return due_at

    async def _finish_sweep(self, deadline: float) -> None:
        """Sweeps again after a short pause, unless a write from before the last keep-alive is still
        in flight. Sends no keep-alive, because a busy client would then have more such writes."""
        lease = self._lease
        retry_at = lease.now() + RETRY_S
        await pause(min(deadline, retry_at))
        if retry_at <= lease.now() < deadline and not lease.has_older_write:
            with suppress(Unavailable, OutcomeUnknown):
                await self._sweep(deadline)

    async def _rest(self, until: float) -> None:
        """Pauses at most until this time. After a restore, a long lease protects nothing, so an
        idle holder must not wait for its next keep-alive to learn of that."""
        lease = self._lease
        look_at = lease.now() + KEYS_POLL_S
        await pause(min(until, look_at))
        has_keys = lease.leased_keys or self._takers.may_exist
        if look_at <= lease.now() < until and has_keys and lease.is_granted:
            with suppress(Unavailable, OutcomeUnknown):
                await self._sweep(min(until, lease.now() + KEYS_POLL_S))

    async def _sweep(self, deadline: float) -> None:
        """Repeats unconfirmed releases, notes which keys are lost, deletes stray keys, and names
        the holder of long claims."""
        lease = self._lease
        await self._send_release_ops(deadline)
        if not lease.has_keys:
            return
        try:
            listed = await list_keys(lease, self._renewer.perform, deadline)
        except Unavailable, OutcomeUnknown, ClientClosed:
            raise
        except MetastoreError as error:
            LOG.warning("cannot list the keys of a lease: lease=%x error=%s", lease.id, error)
            self._renewer.stop_sharing(lease)
            listed = None
        # The deletions spare any key that can belong to a write in flight. That includes the claim
        # of a cancelled `take` if the application has called `take` again at once.
        may_spare_strays = lease.has_had_strays and lease.has_older_write
        deletions = [] if listed is None else reconcile(lease, listed)
        self._is_sweep_unfinished = may_spare_strays and bool(deletions)
        # A key whose release was queued meanwhile is not a stray: the release operation needs it.
        # Neither is a key that `close` has meanwhile left to expire.
        if deletions and not lease.release_ops and not lease.lost_reason:
            await self._background.perform([[deletion] for deletion in deletions], deadline)
        if listed and not lease.lost_reason and (updates := self._takers.updates(listed.keys)):
            await self._background.perform([updates], deadline)

    async def _send_release_ops(self, deadline: float) -> None:
        """Raises the error of a request that got no reply, which is then repeated later."""
        lease = self._lease
        requests = [[release_op] for release_op in list(lease.release_ops)]
        if not requests:
            return
        for request in await self._background.perform(requests, deadline):
            if isinstance(request.error, Unavailable | OutcomeUnknown):
                raise request.error
            lease.release_ops.popleft()

    async def _revoke_after(self, held: Sequence[LeasedKey]) -> None:
        """Ends a lease that the new timeline may have, as soon as no work relies on it. Its keys
        would otherwise keep everybody waiting for a whole time to live."""
        lease = self._lease
        deadline = lease.now() + lease.ttl_s
        while any(leased.is_wanted for leased in held):
            if lease.now() >= deadline:
                return
            await pause(lease.now() + RETRY_S)
        with suppress(MetastoreError):
            await self._renewer.perform([ops.lease_revoke(lease.id)])


def record_keep_alive(lease: LeaseState, result: BatchResult, sent_at: float) -> bool:
    """Records the result of a keep-alive. Returns whether the cluster has the lease."""
    renewed = decode_only([result], KeepAlive)
    if renewed.ttl_s > 0:
        lease.confirm(renewed.ttl_s, sent_at, renewed.revision)
    return renewed.ttl_s > 0
