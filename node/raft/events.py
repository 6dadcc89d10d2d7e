"""Events that the core emits. An event is a kind with fields, and node/logs.py logs it."""

from collections.abc import Callable
from enum import Enum, unique
from typing import Any


@unique
class EventKind(Enum):
    """A kind of event. The value is the event's name in the node's log."""

    # start and roles
    CONFIGURATION_SWITCHED = "configuration switched"
    BECAME_FOLLOWER = "became follower"
    STARTED = "raft started"
    BECAME_PRE_CANDIDATE = "became pre-candidate"
    BECAME_CANDIDATE = "became candidate"
    BECAME_LEADER = "became leader"
    # elections
    ELECTION_STARTED = "election started"
    VOTE_REQUESTED = "vote requested"
    VOTE_RECEIVED = "vote received"
    VOTE_REFUSAL_RECEIVED = "vote refusal received"
    VOTES_COUNTED = "votes counted"
    VOTE_CAST = "vote cast"
    VOTE_REFUSED = "vote refused"
    VOTE_IGNORED_BY_LEASE = "vote request ignored while the leader is active"
    UNPROMOTABLE = "not eligible to campaign"
    UNAPPLIED_CHANGE_BLOCKS_CAMPAIGN = "campaign blocked by an unapplied configuration change"
    QUORUM_LOST = "stepping down without a quorum"
    # terms
    HIGHER_TERM_SEEN = "higher term seen"
    LOWER_TERM_IGNORED = "message of an older term ignored"
    STALE_APPEND_REPLY_IGNORED = "storage reply of an older term ignored"
    # leadership
    LEADER_FORGOTTEN = "leader forgotten"
    FORGET_LEADER_REFUSED = "leader kept because reads rely on its lease"
    TRANSFER_STARTED = "leadership transfer started"
    TIMEOUT_NOW_SENT = "successor told to campaign"
    TIMEOUT_NOW_RECEIVED = "told to campaign by the leader"
    PROPOSAL_WITHOUT_LEADER = "proposal dropped without a leader"
    # configuration
    LEAVING_JOINT = "leaving the joint configuration"
    CHANGE_IGNORED = "configuration change ignored"
    # replication and log
    APPEND_REJECTED = "append rejected"
    APPEND_REJECTION_RECEIVED = "append rejection received"
    PROGRESS_DECREASED = "next index lowered"
    PEER_UNREACHABLE = "peer unreachable"
    CONFLICT_FOUND = "conflicting entry found"
    UNSTABLE_REPLACED = "unsynced entries replaced"
    UNSTABLE_TRUNCATED = "unsynced entries truncated"
    STABLE_ENTRY_MISSING = "synced entry is no longer pending"
    STABLE_ENTRY_MISMATCHED = "synced entry was replaced meanwhile"
    # snapshots
    SNAPSHOT_SENT = "sending a snapshot"
    REPLICATION_PAUSED = "replication paused"
    SNAPSHOT_RECOVERED = "replication resumed"
    RESTORE_STARTED = "restoring a snapshot"
    SNAPSHOT_RESTORED = "snapshot restored"
    SNAPSHOT_ACCEPTED = "snapshot accepted"
    # any other message that has no effect
    DROPPED = "message dropped"


type Tracer = Callable[[EventKind, dict[str, Any]], None]
"""A function that receives every event. It must not call the core, and must not keep the fields,
because some are objects that the core goes on changing. Without a tracer, events are discarded."""
