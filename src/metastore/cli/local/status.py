"""The status of the nodes of a local cluster, for the launcher and for scripts/zmq_status.py."""

from collections.abc import Mapping, Sequence
from typing import Any

import zmq

from metastore.cli.terminal.printing import UNCUT_WIDTH, make_table, table_text
from metastore.client.cluster.status_client import STATUS_TIMEOUT_S, ask_statuses
from metastore.client.connections.client_keys import ClientSecurity
from metastore.transport.protocol.detailed_status import StatusError, parse_status

COLUMNS = ("node_id", "state", "term", "leader_id", "commit", "applied")


def ask_all(
    sockets: Sequence[str],
    method: str = "raft_status",
    timeout_s: float = STATUS_TIMEOUT_S,
    security: ClientSecurity | None = None,
) -> list[dict[str, Any]]:
    """Returns the reply of each status socket, or {"error": …} if there is none."""
    replies = ask_statuses(zmq.Context.instance(), sockets, timeout_s, security, method)
    return [replies[socket] for socket in sockets]


def agreed_leader(replies: Sequence[Mapping[str, Any]]) -> int:
    """Returns the id of the leader if all nodes, including the leader, report it for the same term.
    Otherwise returns 0."""
    followed = {(reply.get("term"), reply.get("leader_id")) for reply in replies}
    leading = [(one["term"], one["node_id"]) for one in replies if one.get("state") == "leader"]
    return int(leading[0][1]) if len(leading) == 1 and followed == set(leading) else 0


def status_table(replies: Sequence[Mapping[str, Any]], more: Mapping[str, Sequence[object]]) -> str:
    """Returns a table with one row for each reply. `more` contains further columns by heading."""
    rows = []
    for reply, *cells in zip(replies, *more.values(), strict=True):
        if isinstance(error := parse_status(reply), StatusError):
            rows.append((*["-"] * len(COLUMNS), *cells, error.message))
        else:
            rows.append((*(reply[name] for name in COLUMNS), *cells, ""))
    return table_text(make_table((*COLUMNS, *more, ""), rows), UNCUT_WIDTH)
