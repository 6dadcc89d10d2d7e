"""A node's status as a typed record, and the types of the full reply from its status socket.

node/monitoring/status_board.py builds the reply. Sizes are in bytes.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Literal, NotRequired, TypedDict, cast

from metastore.health.findings import Finding
from metastore.health.verdict import judge_node
from metastore.transport.protocol.raft_status import RaftStateName
from metastore.transport.protocol.raft_status import RaftStatus as RaftStatus


class MemberReply(TypedDict):
    """One member in the status of a node."""

    node_id: int
    role: str
    state: str
    peer: str
    client: str
    status: str
    snapshot: str
    directory_id: int
    priority: int
    name: str
    client_urls: str
    peer_urls: str


class StatusReply(TypedDict):
    """Everything that a node reports, as in `metastore status -o json`."""

    node_id: int
    term: int
    leader_id: int
    state: RaftStateName
    applied: int
    commit: int
    version: str
    cluster_version: int
    cluster_version_max: int
    formats: dict[str, int]
    cluster_id: int
    cluster_name: str
    directory_id: int
    incarnation: int
    engine: str
    durability: str
    election_timeout_ms: int
    request_bytes_max: int
    txn_operations_max: int
    encrypted: bool
    open_gateway: bool
    bootstrap: list[int]
    members: list[MemberReply]
    uptime_s: float
    age_s: float
    waits_for: str
    configuration: dict[str, list[int]]
    alive: list[int]
    silent: list[dict[str, float]]
    leaderless_s: float
    progress: list[dict[str, int | str]]
    log: dict[str, int]
    store: dict[str, int | str]
    engine_limits: list[str]
    activity: dict[str, dict[str, int] | bool]
    sync_latency_ms: dict[str, float]
    secrets: list[str]
    quarantined: list[int]
    alarms: list[str]
    symptoms: dict[str, object]
    counters: dict[str, int]
    histograms: dict[str, object]
    process: NotRequired[dict[str, object]]  # a simulated node has no process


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


def decode_status(node_id: int, reply: Mapping[str, Any]) -> NodeStatus:
    """Returns the record for a reply of status_client.py, which can be an error."""
    try:
        if "error" in reply:
            return _unreachable(node_id, reply["error"]["message"])
        store = reply.get("store", {})
        return NodeStatus(
            **{name: reply[name] for name in RaftStatus.__annotations__},
            version=reply.get("version", ""),
            engine=reply.get("engine", ""),
            uptime_s=reply.get("uptime_s", 0.0),
            revision=store.get("revision", 0),
            key_count=store.get("key_count", 0),
            used_bytes=store.get("used_bytes", 0),
            quota_bytes=store.get("quota_bytes", 0),
            alarms=tuple(reply.get("alarms", ())),
            findings=judge_node(reply).findings,
            details=cast(StatusReply, reply),
        )
    except (AttributeError, KeyError, TypeError):
        return _unreachable(node_id, "the reply contains no status; check the node's port")


def _unreachable(node_id: int, error: str) -> NodeStatus:
    return NodeStatus(node_id, 0, 0, "unreachable", 0, 0, error)
