"""Decides by the status of a node whether the node is healthy, for probes and load balancers."""

from collections.abc import Collection, Mapping
from typing import Any

from metastore.transport.protocol.schema import Alarm

NO_LEADER = "RAFT NO LEADER"  # the text of etcd


def is_on(alarm: Alarm, status: Mapping[str, Any]) -> bool:
    """Returns whether the alarm is active for this node. If a member is fenced, only this member
    has the alarm CORRUPT, because the other members serve clients correctly."""
    if alarm is Alarm.CORRUPT and status["node_id"] in status.get("fenced", ()):
        return True
    return any(text.startswith(alarm.name) for text in status["alarms"])


def has_leader(status: Mapping[str, Any]) -> bool:
    """Returns whether the node receives messages of a leader. A learner or a witness keeps its
    `leader_id` while it is disconnected, because it starts no election."""
    return bool(status.get("leader_id")) and not status.get("leaderless_s")


def why_unhealthy(
    status: Mapping[str, Any], excluded: Collection[str] = (), *, needs_leader: bool = True
) -> str:
    """Returns the reason in the words of etcd, or "" for a healthy node. `excluded` contains the
    names of alarms to ignore."""
    for alarm in Alarm:
        if alarm.name not in excluded and is_on(alarm, status):
            return f"ALARM {alarm.name}"
    return NO_LEADER if needs_leader and not has_leader(status) else ""
