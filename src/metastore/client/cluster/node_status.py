"""The summary of a node's detailed status that `admin.status()` returns."""

from dataclasses import dataclass, field
from typing import Any, Literal, NewType, cast

from metastore.health.findings import Finding
from metastore.health.verdict import judge_node
from metastore.transport.protocol.detailed_status import StatusError, parse_status
from metastore.transport.protocol.raft_status import RaftStateName
from metastore.transport.protocol.raft_status import RaftStatus as RaftStatus

# The map that a node has sent, as in `metastore status -o json`. DetailedStatus defines its fields.
StatusReply = NewType("StatusReply", dict[str, Any])


@dataclass(frozen=True, slots=True)
class NodeStatus(RaftStatus):
    """The RaftStatus of a node, and the facts that operators need most often.

    Attributes:
        error: Why the node did not reply, or "" if it did. With an error, `state` is
            "unreachable", and all other fields except `node_id` are empty or 0.
        version: The release of MetaStore that the node runs.
        revision: The revision of the data of this node.
        key_count: The number of keys on this node.
        used_bytes: The size of the data, as it counts against the quota.
        quota_bytes: The size at which the store refuses new data.
        alarms: The names of the active alarms, "NOSPACE" or "CORRUPT".
        findings: The problems that this node can see, the worst one first.
        details: The whole reply of the node, or None if there is an error.
    """

    # Wider than in RaftStatus, because this record also describes a node that did not reply.
    state: RaftStateName | Literal["unreachable"]  # type: ignore[assignment]
    error: str = ""
    version: str = ""
    engine: str = ""
    uptime_s: float = 0.0
    revision: int = 0
    key_count: int = 0
    used_bytes: int = 0
    quota_bytes: int = 0
    alarms: tuple[str, ...] = ()
    findings: tuple[Finding, ...] = ()
    details: StatusReply | None = field(default=None, repr=False, compare=False)


def decode_status(node_id: int, reply: dict[str, Any]) -> NodeStatus:
    """Returns the record for a reply of status_client.py, which can be an error."""
    status = parse_status(reply)
    if isinstance(status, StatusError):
        return NodeStatus(node_id, 0, 0, "unreachable", 0, 0, status.message or status.code)
    return NodeStatus(
        node_id=status.node_id,
        term=status.term,
        leader_id=status.leader_id,
        state=cast(RaftStateName, status.state),  # not validated: newer nodes may add states
        applied=status.applied,
        commit=status.commit,
        version=status.version,
        engine=status.engine,
        uptime_s=status.uptime_s or 0.0,
        revision=status.store.revision,
        key_count=status.store.key_count,
        used_bytes=status.store.used_bytes,
        quota_bytes=status.store.quota_bytes,
        alarms=tuple(status.alarms),
        findings=judge_node(status).findings,
        details=StatusReply(reply),
    )
