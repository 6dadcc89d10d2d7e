"""Finds out whether the node has kept a protected lease beyond its deadline (decision 0045)."""

from collections.abc import Awaitable, Callable, Sequence
from typing import TypeAlias

from metastore.client import ops
from metastore.client.errors import OutcomeUnknown, Unavailable
from metastore.client.leases.background import pause
from metastore.client.leases.lease_state import ENDED, NEW_TIMELINE, LeaseState
from metastore.client.results import BatchResult, KeepAlive, TimeToLive, decode_only
from metastore.transport.protocol.operations import Operation

RETRY_S = 0.1  # delay before retrying a failed keep-alive
# Extra time for the node to reply after this process was starved or the node was loading.
GRACE_S = 5.0
ATTEMPT_S = GRACE_S / 2
# A step of the renewer that ends this late shows that the process was starved. One step takes at
# most a third of the TTL, so this must be less than a third of the shortest TTL.
STARVED_S = 0.25

PerformUntil: TypeAlias = Callable[[Sequence[Operation], float], Awaitable[list[BatchResult]]]


async def resolve_doubt(lease: LeaseState, perform: PerformUntil, deadline: float) -> None:
    """Makes one attempt, after which the lease is valid, lost or still in doubt."""
    sent_at = lease.now()
    try:
        renewed = decode_only(await perform([ops.lease_keep_alive(lease.id)], deadline), KeepAlive)
        # The node is alive, but the listing can wait behind a large delete.
        lease.grace_ends_at = lease.now() + GRACE_S
        if renewed.ttl_s <= 0:
            lease.lose(ENDED)
        elif (listed := await list_keys(lease, perform, deadline)) is not None:
            lease.end_doubt(sent_at, listed.revision, listed.keys)
    except (Unavailable, OutcomeUnknown):
        await pause(lease.now() + RETRY_S)


async def list_keys(lease: LeaseState, perform: PerformUntil, deadline: float) -> TimeToLive | None:
    """Returns the keys that the lease has in the store, or None after marking it as lost."""
    newest = max((leased.revision for leased in list(lease.leased_keys)), default=0)
    listing = [ops.lease_time_to_live(lease.id, keys=True)]
    listed = decode_only(await perform(listing, deadline), TimeToLive)
    if listed.ttl_s < 0:
        lease.lose(ENDED)
    elif listed.revision < newest:  # the revision went backwards, so older data was restored
        lease.lose(NEW_TIMELINE)
    else:
        return listed
    return None
