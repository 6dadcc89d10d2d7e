"""Requests the status of nodes over REQ sockets and formats the replies as a table.

`ask_all` needs only pyzmq and msgpack. Other programs can use it as an example of a status request.
"""

import itertools
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

import msgpack
import zmq

if TYPE_CHECKING:
    from metastore.client.connections.client_keys import ClientSecurity
    from metastore.health.verdict import Verdict
    from metastore.transport.encryption.curve_keys import CurveClient

TIMEOUT_SECONDS = 2.0
COLUMNS = ("node_id", "state", "term", "leader_id", "commit", "applied")


@dataclass(frozen=True, slots=True)
class Answer:
    """The reply of one endpoint: `status`, or in `problem` the reason why there is none."""

    endpoint: str
    status: Mapping[str, Any] = field(default_factory=dict)
    problem: str = ""


def ask_all(
    endpoints: Sequence[str],
    method: str = "raft_status",
    timeout: float = TIMEOUT_SECONDS,
    security: "ClientSecurity | None" = None,
) -> list[Answer]:
    """Asks the status sockets ("tcp://host:port") in parallel. Returns one Answer for each, in the
    same order, after at most `timeout` seconds.

    Problems of an endpoint are returned in its Answer and never raised.
    """
    curves = (None,) if security is None else security.curves()
    context = zmq.Context()
    try:
        polls = [_send_request(context, endpoint, method, curves) for endpoint in endpoints]
        deadline = time.monotonic() + timeout
        return [_answer(*pair, deadline) for pair in zip(endpoints, polls, strict=True)]
    finally:
        context.destroy(linger=0)


def _send_request(
    context: zmq.Context[zmq.Socket[bytes]],
    endpoint: str,
    method: str,
    curves: "Sequence[CurveClient | None]",
) -> zmq.Poller | None:
    """Sends the request through one socket for each key that the node may have, and for each IP
    version. Returns the poller of these sockets, or None if the endpoint is malformed.
    """
    poller = zmq.Poller()
    # libzmq resolves a host name for only one IP version, but the node may listen on either
    # version.
    for curve, is_for_ipv6 in itertools.product(curves, (True, False)):
        socket = context.socket(zmq.REQ)
        socket.ipv6 = is_for_ipv6
        # Must be set before connecting. A refused connection closes with the linger value of that
        # moment. Unsent messages would then keep the connection open without limit.
        socket.linger = 0
        if curve is not None:
            socket.curve_serverkey = curve.server_key.encode()
            socket.curve_publickey = curve.keys.public.encode()
            socket.curve_secretkey = curve.keys.secret.encode()
            socket.setsockopt(zmq.RECONNECT_IVL, -1)  # one attempt: a wrong key stays wrong
        try:
            socket.connect(endpoint)
        except zmq.ZMQError:
            return None
        with suppress(zmq.Again):  # the connection is already refused
            socket.send(msgpack.packb({"method": method}), zmq.NOBLOCK)
        poller.register(socket, zmq.POLLIN)
    return poller


def _answer(endpoint: str, poller: zmq.Poller | None, deadline: float) -> Answer:
    if poller is None:
        return Answer(endpoint, problem="not an address like tcp://127.0.0.1:7003")
    left_ms = max(0, int((deadline - time.monotonic()) * 1000))
    ready = poller.poll(left_ms)
    if not ready:
        return Answer(endpoint, problem="no answer")
    try:
        reply = msgpack.unpackb(ready[0][0].recv())
    except Exception as error:  # the program at that address is not a node
        return Answer(endpoint, problem=f"not a node: {error}")
    if not isinstance(reply, dict):
        return Answer(endpoint, problem="not a node: the answer is no map")
    if "error" in reply:
        return Answer(endpoint, problem=str(reply["error"]))
    return Answer(endpoint, reply)


def raft_status(answer: Answer) -> dict[str, Any]:
    """Returns the six fields of the method `raft_status`."""
    return {name: answer.status[name] for name in COLUMNS if name in answer.status}


def verdict(answers: Sequence[Answer]) -> "Verdict":
    """Returns the same verdict as `metastore status` for these nodes."""
    from metastore.health.verdict import judge

    ids = {
        str(member["status"]): int(member["node_id"])
        for answer in answers
        for member in answer.status.get("members", ())
    }
    statuses: dict[int, Mapping[str, Any]] = {}
    for number, answer in enumerate(answers, 1):
        # An endpoint that is in no node's member list has no node id. Its position in the list
        # replaces the id.
        node_id = answer.status.get("node_id") or ids.get(answer.endpoint, number)
        error = {"code": "no_answer", "message": f"{answer.endpoint}: {answer.problem}"}
        statuses[node_id] = {"error": error} if answer.problem else answer.status
    return judge(statuses)


def agreed_leader(answers: Sequence[Answer]) -> int:
    """Returns the leader's id, or 0 if there is no agreement. All nodes must report the same
    leader, and only that node may report that it leads.
    """
    leaders = {answer.status.get("leader_id", 0) for answer in answers}
    if len(leaders) != 1:
        return 0
    leader = leaders.pop()
    claims = [a.status.get("node_id") for a in answers if a.status.get("state") == "leader"]
    return leader if claims == [leader] else 0


def table(head: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    """Formats a table. Columns are as wide as their widest cell and separated by two spaces."""
    widths = [max(len(row[i]) for row in (head, *rows)) for i in range(len(head))]
    lines = [
        "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip()
        for row in (head, tuple("-" * width for width in widths), *rows)
    ]
    return "\n".join(lines)


def status_table(
    answers: Sequence[Answer],
    addresses: Sequence[str],
    extra: Mapping[str, Sequence[str]] | None = None,
) -> str:
    """Formats the replies as a table. `addresses` contains the node of each reply. `extra`
    contains additional columns by heading, with one cell for each reply.
    """
    extra = extra or {}
    rows = []
    for i, answer in enumerate(answers):
        cells = [str(answer.status.get(column, "-")) for column in COLUMNS]
        cells += [cell[i] for cell in extra.values()]
        rows.append((*cells, addresses[i], answer.problem))
    return table((*COLUMNS, *extra, "address", ""), rows)
