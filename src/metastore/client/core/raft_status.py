"""Implements `get_raft_status` for both clients, with the status sockets that `admin` uses."""

from collections.abc import Mapping
from functools import partial
from typing import Any

from metastore.client.admin import REFRESH_S, AdminBackend
from metastore.client.arguments import check_number
from metastore.client.cluster.status_client import STATUS_TIMEOUT_S
from metastore.client.errors import InvalidRequest, Unavailable
from metastore.client.members import NODE_ID_MAX
from metastore.transport.protocol.raft_status import RaftStatus


async def read_raft_status(
    backend: AdminBackend, node_id: int | None, limit_s: float
) -> RaftStatus:
    """Asks the eligible nodes in turn until one replies; see `Client.get_raft_status`.

    Asking all nodes at once would abort the handshakes with the slower nodes, which would count
    them as refused connections."""
    if node_id is not None:
        check_number("node_id", node_id, minimum=1, maximum=NODE_ID_MAX)
    discovery, deadline = backend.discovery, backend.now() + limit_s
    eligible = partial(discovery.status_sockets, node_id)
    problems: dict[str, str] = {}

    def left_s(step_s: float = STATUS_TIMEOUT_S) -> float:
        return max(0.0, min(step_s, deadline - backend.now()))

    while True:
        await backend.receive()
        await backend.probe_nodes(lambda: bool(eligible() or discovery.refusal), left_s())
        if discovery.refusal:
            raise discovery.refusal
        addresses = eligible()
        if node_id and not addresses and (known := sorted(discovery.members)):
            raise InvalidRequest(f"node {node_id} is unknown; pass one of the node IDs {known}")
        for address in addresses:
            # Equal shares could all be too short for the handshake with a distant node.
            share_s = left_s() if address == addresses[-1] else left_s(2 * STATUS_TIMEOUT_S) / 2
            reply = await backend.ask_raft_status(address, share_s)
            if not (problem := _problem_of(reply, node_id)):
                if node_id is None:
                    discovery.status_source_id = reply["node_id"]
                return RaftStatus(**{name: reply[name] for name in RaftStatus.__annotations__})
            problems.setdefault(address, f"{address}: {problem}" if address else problem)
        await backend.probe_nodes(lambda: False, left_s(REFRESH_S))
        if not left_s():
            subject = f"node {node_id} did not report" if node_id else "no node reported"
            reason = discovery.explain("; ".join(problems.values()) or discovery.reason)
            text = f"{subject} its status within {limit_s:g} s ({reason})"
            raise Unavailable(f"{text}; check the nodes with `metastore status`")


def _problem_of(reply: Mapping[str, Any], node_id: int | None) -> str:
    """Returns why the reply is not the requested status, or ""."""
    match reply:
        case {"error": {"message": message}}:
            return str(message)
    if not reply.keys() >= RaftStatus.__annotations__.keys():
        return "the reply contains no status"
    # A node that has lost its disk returns at the same address with a new ID.
    return "" if node_id in (None, reply["node_id"]) else f"node {reply['node_id']} replied instead"
