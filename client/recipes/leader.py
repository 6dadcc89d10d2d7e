"""Runs a function in exactly one of many processes, as long as this process leads.

An election has the same limit as a lock: a process that was paused can continue its work after
another one was elected. Send the `fencing_token` to the protected resource; see lock.py.
"""

import logging
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import TypeVar

from metastore.client.arguments import check_function, check_timeout
from metastore.client.errors import (
    ClientClosed,
    LeaseLost,
    MetastoreError,
    OutcomeUnknown,
    TimedOut,
    Unavailable,
)
from metastore.client.recipes.coroutine_runner import run
from metastore.client.recipes.election import ELECTION_TTL_S, Election, Standing
from metastore.client.recipes.steps import LockingClient, Steps

T = TypeVar("T")
RETRY_S = 1.0  # until the next attempt to take part in the election
LOG = logging.getLogger("metastore.client")


class Leadership:
    """The argument of the function that Client.lead calls. It shows whether this process still
    leads."""

    def __init__(self, election: Standing, lost: threading.Event) -> None:
        self._election = election
        # Set when another process may lead. The function must then stop its work and return.
        self.lost = lost
        self.fencing_token = election.fencing_token  # greater than the token of any earlier leader

    def check(self) -> None:
        """Raises LeaseLost if another process may lead."""
        self._election.check()


class CampaignLimit:
    """The time limit for one wait for the leadership, which can take several attempts."""

    def __init__(self, steps: Steps, name: str | bytes, timeout_s: float | None) -> None:
        check_timeout(timeout_s)
        self._steps = steps
        self._name = name
        self._timeout_s = timeout_s
        self.restart()

    def restart(self) -> None:
        self._began_s = self._steps.now()

    def remaining_s(self) -> float | None:
        """Returns None if there is no limit."""
        if self._timeout_s is None:
            return None
        return max(0.0, self._began_s + self._timeout_s - self._steps.now())

    def not_elected(self) -> TimedOut:
        return TimedOut(f"{self._name!r} had another leader for {self._timeout_s:g} s")

    async def pause_after(self, error: MetastoreError) -> None:
        """Waits until the next attempt. Raises TimedOut if there is no time for one."""
        remaining_s = self.remaining_s()
        if remaining_s is not None and remaining_s <= RETRY_S:
            text = f"no election for {self._name!r} within {self._timeout_s:g} s: {error}"
            raise TimedOut(text) from error
        LOG.warning("waiting for the election failed, trying again name=%r: %s", self._name, error)
        await self._steps.sleep(RETRY_S)


def lead(
    client: LockingClient,
    name: str | bytes,
    work: Callable[[Leadership], T],
    *,
    value: str | bytes = b"",
    ttl_s: int = ELECTION_TTL_S,
    timeout_s: float | None = None,
) -> T:
    """See Client.lead."""
    check_function("work", work)
    limit = CampaignLimit(client.lock_steps(), name, timeout_s)
    while True:
        lost = threading.Event()
        election = Election(client, name, value=value, ttl_s=ttl_s, on_lost=lost.set)
        try:
            if not election.campaign(timeout_s=limit.remaining_s()):
                raise limit.not_elected()
        except (LeaseLost, Unavailable, OutcomeUnknown) as error:
            try:
                run(limit.pause_after(error))
            except ClientClosed:
                raise error from None
            continue
        try:
            result = work(Leadership(election, lost))
        except BaseException as error:
            # A LeaseLost can also come from another lock that the work uses.
            is_own_loss = isinstance(error, LeaseLost) and not election.is_leader
            with suppress(MetastoreError):
                election.resign()
            if not is_own_loss:
                raise
            limit.restart()
            continue
        try:
            election.resign()
        except LeaseLost:
            limit.restart()
            continue
        except (Unavailable, OutcomeUnknown):
            pass  # the next leader waits until the lease has expired
        return result
