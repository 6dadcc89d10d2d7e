"""Collects the state of all nodes for the page, once for all open pages.

The nodes' status sockets reply even without a leader. Nothing is read unless a page requests it.
"""

import asyncio
from collections.abc import Iterable, Mapping
from typing import Any

from metastore.base import clock
from metastore.client.cluster.status_client import STATUS_TIMEOUT_S
from metastore.etcd.calls import ApiError
from metastore.etcd.node_client import NodeClient
from metastore.health.statuses import has_leader
from metastore.health.verdict import Verdict, judge
from metastore.transport.addresses import IPC
from metastore.transport.protocol.operations import ListAlarms

READ_S = 0.5  # the limit for the measured read
FRESH_S = 0.2  # pages that ask within this time get the same overview
# Fields of a status that the page shows. The rest can be large.
_SHOWN = (
    "state",
    "term",
    "leader_id",
    "commit",
    "applied",
    "version",
    "cluster_name",
    "engine",
    "durability",
    "encrypted",
    "open_gateway",
    "uptime_s",
    "store",
    "sync_latency_ms",
)
_SHOWN_OF_MEMBERS = ("name", "role", "state", "peer")


class Overview:
    """The latest overview, for one event loop."""

    def __init__(self, link: NodeClient, *, is_open: bool = False) -> None:
        """`is_open` means that this gateway allows anonymous callers despite a secret. A node
        reports that only for a gateway that it started itself."""
        self._is_open = is_open
        self._link = link
        self._addresses: dict[int, str] = {}  # status addresses by node id
        self._task: asyncio.Task[dict[str, Any]] | None = None
        self._read_at = 0.0

    async def read(self) -> dict[str, Any]:
        """Returns an overview that JSON can encode. Raises ApiError if no node has ever replied.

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
            found, read_ms = await asyncio.gather(
                self._link.statuses(self._addresses.values(), STATUS_TIMEOUT_S),
                self._measure_read(),
            )
        finally:
            self._read_at = clock.now()
        replies = {node_id: found[address] for node_id, address in self._addresses.items()}
        if self._is_open and self._link.node_id in replies:
            replies[self._link.node_id]["open_gateway"] = True
        members = _newest(replies.values()).get("members", ())
        self._addresses = self._with_local(_addresses_of(replies.values()) or self._addresses)
        verdict = judge(replies)
        return _as_json(verdict, replies, members) | {
            "served_by": str(self._link.node_id),
            "read_ms": read_ms,
        }

    def _with_local(self, addresses: dict[int, str]) -> dict[int, str]:
        """Adds the local socket of a folder's node, which may have no network address."""
        local = self._link.status_address
        return addresses | {self._link.node_id: local} if local.startswith(IPC) else addresses

    async def _first_addresses(self) -> dict[int, str]:
        """Returns the status addresses. The own node may have failed before the first page asks."""
        try:
            return _addresses_of((await self._link.status(STATUS_TIMEOUT_S),))
        except ApiError:
            if members := self._link.known_members():
                return {member.node_id: member.status for member in members}
            raise

    async def _measure_read(self) -> float | None:
        """Returns how long the cluster needs for a linearizable read, in milliseconds. Returns None
        if the cluster does not reply in time, for example because it has no leader."""
        started = clock.now()
        try:
            await self._link.ask_as_gateway(ListAlarms(), timeout_s=READ_S)
        except ApiError:
            return None
        return round((clock.now() - started) * 1000, 2)


def _newest(replies: Iterable[Mapping[str, Any]]) -> Mapping[str, Any]:
    return max(replies, key=lambda reply: int(reply.get("applied", -1)), default={})


def _addresses_of(replies: Iterable[Mapping[str, Any]]) -> dict[int, str]:
    members = _newest(replies).get("members", ())
    return {member["node_id"]: member["status"] for member in members}


def _as_json(
    verdict: Verdict, replies: Mapping[int, Mapping[str, Any]], members: Iterable[Mapping[str, Any]]
) -> dict[str, Any]:
    nodes = {}
    for node_id, reply in replies.items():
        if "error" in reply:
            nodes[str(node_id)] = {"error": str(reply["error"].get("message", ""))}
            continue
        shown = {name: reply[name] for name in _SHOWN if name in reply}
        shown["leader_id"] = str(reply["leader_id"] if has_leader(reply) else 0)
        shown["disk_free_bytes"] = reply.get("counters", {}).get("disk.free_bytes")
        nodes[str(node_id)] = shown
    return {
        "health": verdict.health.name.lower(),
        "summary": verdict.summary,
        "findings": [
            finding.as_dict() | {"nodes": list(map(str, finding.nodes))}
            for finding in verdict.findings
        ],
        "members": [
            {name: member.get(name, "") for name in _SHOWN_OF_MEMBERS}
            | {"node_id": str(member["node_id"])}
            for member in members
        ],
        "nodes": nodes,
    }
