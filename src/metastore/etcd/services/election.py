"""etcd's Election service (v3election): which candidate leads under a name, and with which value.

Candidates wait in a queue (queue_waiting.py), and the first one is the leader. A leader is
identified by its key and by the revision that created the key. The caller stores both, and sends
them again in later calls.
"""

import math
from collections.abc import AsyncIterator
from contextlib import aclosing
from dataclasses import astuple
from typing import Any

from metastore.client.comparisons import create_revision
from metastore.client.errors import LeaseLost, RequestRefused
from metastore.client.recipes.lock_queue import LockQueue, observe
from metastore.client.results import KeyValue, TxnResult
from metastore.etcd.calls import ApiError, Caller, Status
from metastore.etcd.node_client import NodeClient
from metastore.etcd.protocol.messages import election
from metastore.etcd.services.queue_waiting import LinkSteps, Waiters, as_concurrency_error
from metastore.etcd.services.watch.watch_messages import key_value
from metastore.transport.protocol.schema import KEY_NOT_PROVIDED, Operation, delete_range, put

NO_LEADER = "election: no leader"
NOT_LEADER = "election: not leader"
NO_LEADER_KEY = '"leader" field must be provided'


class Election:
    """Implements `v3electionpb.Election`, for one event loop. All methods raise ApiError, mostly
    with the code Unknown, as in etcd."""

    def __init__(self, link: NodeClient) -> None:
        self._link = link
        self._waiters = Waiters(link)

    async def campaign(self, request: Any, caller: Caller) -> Any:
        """Returns when the candidate is the leader. Fails if the lease of the candidate ends
        earlier. In this case etcd would reply that the candidate leads."""
        name = request.name
        try:
            place = await self._waiters.wait_for_front(caller, name, request.lease, request.value)
        except LeaseLost:
            raise ApiError(Status.UNKNOWN, NOT_LEADER) from None
        except (ApiError, RequestRefused) as error:
            raise as_concurrency_error(error) from None
        leader = election.LeaderKey(
            name=name, key=place.key, rev=place.revision, lease=place.lease_id
        )
        header = self._link.header(place.entered_revision)
        return election.CampaignResponse(header=header, leader=leader)

    async def proclaim(self, request: Any, caller: Caller) -> Any:
        leader = _leader_of(request)
        write = put(leader.key, request.value, lease=leader.lease)
        done = await self._do_as_leader(caller, leader, write)
        if not done.succeeded:
            raise ApiError(Status.UNKNOWN, NOT_LEADER)
        return election.ProclaimResponse(header=self._link.header(done.revision))

    async def resign(self, request: Any, caller: Caller) -> Any:
        """Withdraws a candidate. Succeeds even if the candidate was not the leader, as in etcd."""
        leader = _leader_of(request)
        done = await self._do_as_leader(caller, leader, delete_range(leader.key))
        return election.ResignResponse(header=self._link.header(done.revision))

    async def leader(self, request: Any, caller: Caller) -> Any:
        queue = LockQueue(LinkSteps(self._link, caller), request.name)
        try:
            revision, found = await queue.first()
        except ApiError as error:
            raise as_concurrency_error(error) from None
        if found is None:
            raise ApiError(Status.UNKNOWN, NO_LEADER)
        return self._leader_response(revision, found)

    async def observe(self, request: Any, caller: Caller) -> AsyncIterator[Any]:
        """Yields the current leader, if there is one, and then every new leader. Yields a leader
        again when its value changes."""
        queue = LockQueue(LinkSteps(self._link, caller), request.name)
        try:
            async with aclosing(observe(queue, math.inf)) as leaders:
                async for revision, leader in leaders:
                    yield self._leader_response(revision, leader)
        except ApiError as error:
            raise as_concurrency_error(error) from None

    async def _do_as_leader(self, caller: Caller, leader: Any, operation: Operation) -> TxnResult:
        """Performs the operation only if the key still belongs to this leader."""
        is_leader = create_revision(leader.key) == leader.rev
        try:
            return await LinkSteps(self._link, caller).txn(is_leader, [operation])
        except ApiError as error:
            raise as_concurrency_error(error) from None

    def _leader_response(self, revision: int, found: KeyValue) -> Any:
        header = self._link.header(revision)
        return election.LeaderResponse(header=header, kv=key_value(astuple(found)))


def _leader_of(request: Any) -> Any:
    if not request.HasField("leader"):
        raise ApiError(Status.UNKNOWN, NO_LEADER_KEY)
    if not request.leader.key:
        raise ApiError(Status.UNKNOWN, KEY_NOT_PROVIDED)
    return request.leader
