"""Checks whether other members of a cluster still reply, and whether one of them has a leader.

The check only sends a greeting, so a member sees a client that connects and disconnects. A reply
that cannot be decoded (for example from a cluster with keys) also counts as a sign that the member
runs.
"""

import socket
import time
from collections.abc import Sequence
from enum import Enum
from typing import NamedTuple

import zmq

from metastore.node.member_record import MemberRecord
from metastore.transport.addresses import NodeAddress, parse_connect_address
from metastore.transport.errors import BadAddress
from metastore.transport.protocol.envelope import Welcome
from metastore.transport.request_client import connect_to_node
from metastore.transport.sockets import Socket

# How long to wait for the members' replies to HELLO. Members that do not reply get the same time
# again to accept a TCP connection.
TIMEOUT_S = 1.0


class Liveness(Enum):
    """The state of a member, as observed at its client address."""

    NONE = "is not responding"
    ALONE = "is running, but has no leader"
    LED = "is running and has a leader: the cluster works without this node"
    UNCLEAR = "sent an unreadable reply, so something is listening at its address"
    NOT_ASKED = "could not be contacted because its address is unknown"


class ProbedMember(NamedTuple):
    node_id: int
    address: str
    sign: Liveness


def still_running(answers: Sequence[ProbedMember], voters_count: int) -> list[int]:
    """Returns the ids of the other members with which the cluster may still work. `voters_count`
    includes the stopped node. Without a leader, members count if they can elect one."""
    alone = [answer.node_id for answer in answers if answer.sign is Liveness.ALONE]
    running = [
        answer.node_id for answer in answers if answer.sign in (Liveness.LED, Liveness.UNCLEAR)
    ]
    return sorted(running + alone) if len(alone) > voters_count // 2 else running


def ask(members: Sequence[MemberRecord], cluster_id: int, timeout_s: float) -> list[ProbedMember]:
    """Checks each member, and returns one result for each of them in the same order.

    `timeout_s` limits the greetings of all members together. Members that do not reply to the
    greeting share the same time once more for a plain TCP connection."""
    deadline = time.monotonic() + timeout_s
    context: zmq.Context[Socket] = zmq.Context()
    try:
        signs = [_greet(context, member.client, cluster_id, deadline) for member in members]
    finally:
        context.destroy(0)
    deadline += timeout_s
    return [
        ProbedMember(
            member.node_id,
            str(NodeAddress(*member.addresses)) or member.client,
            sign or _try_connection(member.client, deadline),
        )
        for member, sign in zip(members, signs, strict=True)
    ]


def _greet(
    context: zmq.Context[Socket], address: str, cluster_id: int, deadline: float
) -> Liveness | None:
    """Returns None if no reply arrived, or none that can be decoded."""
    if not address:
        return Liveness.NOT_ASKED
    # The last members of the list also get a moment if the members before them did not reply.
    timeout_s = max(deadline - time.monotonic(), 0.1)
    try:
        with connect_to_node(context, address, None) as client:
            answer = client.greet(cluster_id, timeout_s)
    except BadAddress:
        return Liveness.NOT_ASKED
    if not isinstance(answer, Welcome):
        return None
    return Liveness.LED if answer.leader_id else Liveness.ALONE


def _try_connection(address: str, deadline: float) -> Liveness:
    parsed = parse_connect_address(address)
    timeout_s = max(deadline - time.monotonic(), 0.1)
    try:
        socket.create_connection((parsed.host, parsed.port), timeout_s).close()
    except OSError:
        return Liveness.NONE
    return Liveness.UNCLEAR
