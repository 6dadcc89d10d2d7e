"""Collects the state of all nodes for the page, once for all open pages.

The nodes' status sockets reply even without a leader. Nothing is read unless a page requests it.
"""

import asyncio
from collections.abc import Container, Iterable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any

from msgspec.structs import asdict

from metastore.base import clock
from metastore.client.cluster.status_client import STATUS_TIMEOUT_S, replies_by_member
from metastore.etcd.calls import ApiError, Status
from metastore.etcd.failures import revoked_token
from metastore.etcd.node_client import NodeClient
from metastore.health.statuses import blocks_a_quorum
from metastore.health.verdict import Verdict, evaluate
from metastore.transport.addresses import IPC
from metastore.transport.protocol.detailed_status import (
    DetailedStatus,
    MemberStatus,
    StatusError,
    StatusOrError,
    newest_members,
    parse_statuses,
)
from metastore.transport.protocol.operations import ListAlarms
from metastore.transport.status_socket import UNKNOWN_KEY

READ_S = 0.5  # timeout of the read that measures latency
FRESH_S = 0.2  # how long the overview is cached
_UNKNOWN_TOKEN = StatusError(
    code=UNKNOWN_KEY.code,
    message="a node does not know this token, either because it lags or because of a revocation",
)


class Overview:
    """The latest overview, for one event loop."""

    def __init__(self, node_client: NodeClient, *, allows_anonymous: bool = False) -> None:
        """`allows_anonymous` means that this gateway runs with `etcd_insecure_anonymous`. A node
        reports that only for a gateway that it started itself."""
        self._allows_anonymous = allows_anonymous
        self._node_client = node_client
        self._addresses: dict[int, str] = {}  # the address of each node's status socket, by node id
        self._members: Sequence[MemberStatus] = ()  # kept while no node replies
        self._task: asyncio.Task[dict[str, Any]] | None = None
        self._read_at = 0.0

    async def read(self) -> dict[str, Any]:
        """Returns an overview that JSON can encode. Raises ApiError if no node has ever replied,
        or if the token of the connection was revoked.

        Node ids are strings, because JavaScript rounds integers above 2^53."""
        task = self._task
        if task is None or (task.done() and clock.now() - self._read_at > FRESH_S):
            task = self._task = asyncio.create_task(self._collect())
            # If all pages have left meanwhile, asyncio would log the exception as lost.
            task.add_done_callback(lambda done: done.cancelled() or done.exception())
        return await asyncio.shield(task)

    async def replying(self) -> dict[int, str]:
        """Returns the status addresses of the nodes that reply at present, by node id."""
        nodes = (await self.read())["nodes"]
        return {
            node: at for node, at in self._addresses.items() if "state" in nodes.get(str(node), ())
        }

    async def _collect(self) -> dict[str, Any]:
        try:
            if not self._addresses:
                self._addresses = self._with_local(await self._first_addresses())
            # The running nodes reply at once, long before the wait for a missing one ends.
            asked_at = datetime.now(UTC)
            found, read_ms = await asyncio.gather(
                self._node_client.statuses(self._addresses.values(), STATUS_TIMEOUT_S),
                self._measure_read(),
            )
        finally:
            self._read_at = clock.now()
        replies = replies_by_member(self._addresses, found)
        statuses = parse_statuses(replies)
        _check_token(statuses, self._members)
        statuses |= dict.fromkeys(_refusing(statuses), _UNKNOWN_TOKEN)
        # If new nodes have taken over all known addresses, use the member list in their replies.
        members = self._members = (
            newest_members(statuses.values())
            or newest_members(parse_statuses(found).values())
            or self._members
        )
        self._addresses = self._with_local(_addresses_of(members) or self._addresses)
        nodes = {str(n): _node_as_json(status, replies[n]) for n, status in statuses.items()}
        own = statuses.get(self._node_client.node_id)
        if self._allows_anonymous and isinstance(own, DetailedStatus):
            own.open_gateway = True
            nodes[str(self._node_client.node_id)]["open_gateway"] = True
        return _verdict_as_json(evaluate(statuses, asked_at, has_timeout_option=False)) | {
            "members": list(map(_member_as_json, members)),
            "nodes": nodes,
            "served_by": str(self._node_client.node_id),
            "read_ms": read_ms,
        }

    def _with_local(self, addresses: dict[int, str]) -> dict[int, str]:
        """Adds the local socket of a folder's node, which may have no network address."""
        local = self._node_client.status_address
        return (
            addresses | {self._node_client.node_id: local} if local.startswith(IPC) else addresses
        )

    async def _first_addresses(self) -> dict[int, str]:
        """Returns the status addresses. The own node may have failed before the first page asks."""
        try:
            return _addresses_of((await self._node_client.status(STATUS_TIMEOUT_S)).members)
        except ApiError:
            if members := self._node_client.known_members():
                return {member.node_id: member.status for member in members}
            raise

    async def _measure_read(self) -> float | None:
        """Returns how long the cluster needs for a linearizable read, in milliseconds. Returns None
        if the cluster does not reply in time, for example because it has no leader."""
        started = clock.now()
        try:
            await self._node_client.execute_unchecked(ListAlarms(), timeout_s=READ_S)
        except ApiError as error:
            if error.code == Status.UNAUTHENTICATED:
                raise
            return None
        return round((clock.now() - started) * 1000, 2)


def _check_token(statuses: Mapping[int, StatusOrError], members: Sequence[MemberStatus]) -> None:
    """Raises ApiError if the nodes refuse the token, so that they do not look as if they were down.

    A node that lags refuses a new token too, and a node that does not reply says nothing. A token
    is therefore revoked only if no node accepts it, and every majority has a node that refuses."""
    errors = [status for status in statuses.values() if isinstance(status, StatusError)]
    refusing = _refusing(statuses)
    voters = [member.node_id for member in members if member.role == "voter"] or list(statuses)
    if len(errors) == len(statuses) and blocks_a_quorum(refusing, voters):
        raise revoked_token()


def _refusing(statuses: Mapping[int, StatusOrError]) -> set[int]:
    return {
        node_id
        for node_id, status in statuses.items()
        if isinstance(status, StatusError) and status.code == UNKNOWN_KEY.code
    }


def _addresses_of(members: Iterable[MemberStatus]) -> dict[int, str]:
    return {member.node_id: member.status for member in members}


def _node_as_json(status: StatusOrError, sent_fields: Container[str]) -> dict[str, Any]:
    """Returns the fields that the page shows, except those that the node's release lacks."""
    if isinstance(status, StatusError):
        return {"error": status.message}
    fields = {
        "state": status.state,
        "term": status.term,
        "leader_id": str(status.leader_id),
        "commit": status.commit,
        "applied": status.applied,
        "version": status.version,
        "cluster_name": status.cluster_name,
        "engine": status.engine,
        "durability": status.durability,
        "encrypted": status.encrypted,
        "open_gateway": status.open_gateway,
        "uptime_s": status.uptime_s,
        "store": asdict(status.store),
        "sync_latency_ms": asdict(status.sync_latency_ms),
    }
    shown = {name: value for name, value in fields.items() if name in sent_fields}
    return shown | {"disk_free_bytes": status.counters.get("disk.free_bytes")}


def _member_as_json(member: MemberStatus) -> dict[str, str]:
    return {
        "name": member.name,
        "role": member.role,
        "state": member.state,
        "peer": member.peer,
        "node_id": str(member.node_id),
    }


def _verdict_as_json(verdict: Verdict) -> dict[str, Any]:
    return {
        "health": verdict.health.name.lower(),
        "summary": verdict.summary,
        "findings": [
            finding.as_dict() | {"nodes": list(map(str, finding.nodes))}
            for finding in verdict.findings
        ],
    }
