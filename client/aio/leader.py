"""Runs a coroutine in exactly one of many processes, as long as this process leads."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

from metastore.client.aio.election import Election
from metastore.client.errors import (
    InvalidRequest,
    LeaseLost,
    MetastoreError,
    OutcomeUnknown,
    Unavailable,
)
from metastore.client.recipes.leader import CampaignLimit
from metastore.client.recipes.steps import LockingClient

T = TypeVar("T")
Work = Callable[[Election], Coroutine[Any, Any, T]]


async def lead(
    client: LockingClient,
    name: str | bytes,
    work: Work[T],
    *,
    value: str | bytes,
    ttl_s: int,
    timeout_s: float | None,
) -> T:
    """See Client.lead."""
    if not callable(work):
        raise InvalidRequest(f"work must be a coroutine function, not {work!r:.60}")
    limit = CampaignLimit(client.lock_steps(), name, timeout_s)
    while True:
        lost = asyncio.Event()
        election = Election(client, name, value=value, ttl_s=ttl_s, on_lost=lost.set)
        try:
            if not await election.campaign(timeout_s=limit.remaining_s()):
                raise limit.not_elected()
        except (LeaseLost, Unavailable, OutcomeUnknown) as error:
            await limit.pause_after(error)
            continue
        working = asyncio.ensure_future(_call(work, election))
        try:
            await _end_or_loss(working, lost)
        finally:
            # The next leader must not start before this work has ended.
            if not working.done():
                working.cancel()
                await asyncio.wait((working,))
            is_leader = await _resign(election)
        if is_leader or not _has_stopped(working):
            return await working
        limit.restart()


async def _call(work: Work[T], election: Election) -> T:
    """Calls the function inside the task, so that a wrong function also ends the leadership."""
    return await work(election)


async def _resign(election: Election) -> bool:
    """Ends the leadership. Returns whether this client has led until now."""
    is_leader = election.is_leader
    try:
        await election.resign()
    except LeaseLost:
        return False
    except MetastoreError:
        pass  # the next leader waits until the lease has expired
    return is_leader


async def _end_or_loss(working: "asyncio.Future[T]", lost: asyncio.Event) -> None:
    """Returns when the work has ended or the leadership is lost."""
    losing = asyncio.ensure_future(lost.wait())
    try:
        await asyncio.wait((working, losing), return_when=asyncio.FIRST_COMPLETED)
    finally:
        losing.cancel()


def _has_stopped(working: "asyncio.Future[T]") -> bool:
    """Returns whether the work of a former leader must be started again: it was cancelled, noticed
    the loss, or ended without noticing it."""
    return working.cancelled() or isinstance(working.exception(), LeaseLost | None)
