"""Compares the keys that a lease has in the store with the client's LeasedKey objects.

A shared lease outlives each release, so a key that the client failed to delete would remain. A key
without a LeasedKey is therefore deleted as a stray, and a LeasedKey without a key is lost.
"""

import re
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

from metastore.client import ops
from metastore.client.comparisons import lease_of, mod_revision
from metastore.client.errors import MetastoreError
from metastore.client.leases.lease_state import ENDED, NEW_TIMELINE, LeaseState
from metastore.client.leases.takers import split_at_queue, taker_prefix
from metastore.client.results import BatchResult, TimeToLive, decode_only
from metastore.transport.protocol.operations import Ending, Operation, Settle
from metastore.transport.protocol.queue_keys import CANCELLED, TAKEN, parse_index_key

type PerformUntil = Callable[[Sequence[Operation], float], Awaitable[list[BatchResult]]]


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


async def release_stray_claims(lease: LeaseState, perform: PerformUntil, deadline: float) -> None:
    """Must precede the revocation of a lease, which would count these claims as attempts."""
    if lease.queues and lease.has_had_strays and not lease.lost_reason:
        with suppress(MetastoreError):
            # Unlike a read, a write cannot overtake a claim whose caller has stopped waiting.
            await perform([ops.lease_keep_alive(lease.id)], deadline)
            if (listed := await list_keys(lease, perform, deadline)) is not None:
                lease.release_ops.extend(reconcile(lease, listed))


def reconcile(lease: LeaseState, listed: TimeToLive) -> list[Operation]:
    """Marks the LeasedKeys whose keys are gone. Returns the deletions of the keys without a
    LeasedKey."""
    keys = set(listed.keys)
    strays, settled = set(keys), float(listed.revision)
    for leased in list(lease.leased_keys):
        # The key of a claim is unknown until its reply, so any newer key can belong to this
        # LeasedKey.
        settled = min(settled, leased.writes_after)
        if 0 < leased.revision <= listed.revision and leased.key not in keys:
            leased.lose()
        strays.discard(leased.key)
    # The store attaches the marks of cancellations, and takers.py manages its own keys.
    kept = CANCELLED, taker_prefix(lease) + b"@"
    rests = {key: split_at_queue(key, lease)[1] for key in strays}
    lease.marks = {key for key in strays if rests[key].startswith(CANCELLED)}
    strays = {key for key in strays if not rests[key].startswith(kept)}
    if not lease.is_shared:  # the application owns this lease, so delete only stray lock keys
        strays = set(filter(re.compile(rb"/%x-[0-9a-f]+(@[^/]*)?\Z" % lease.id).search, strays))
    return [_stray_deletion(lease, key, int(settled)) for key in sorted(strays)]


def _stray_deletion(lease: LeaseState, key: bytes, revision: int) -> Operation:
    """Returns the operation that deletes a key of the lease, unless it is newer than `revision`. A
    claim that no worker has received does not count as an attempt."""
    queue, rest = split_at_queue(key, lease)
    if rest.startswith(TAKEN) and parse_index_key(index_key := rest.removeprefix(TAKEN)):
        return Settle(queue, index_key, lease.id, revision, Ending.RELEASE, 0, b"")
    return ops.txn([lease_of(key) == lease.id, mod_revision(key) <= revision], [ops.delete(key)])
