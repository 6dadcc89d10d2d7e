"""Renders the core's events and errors in the words of etcd-io/raft, which the files expect.

Node ids are hexadecimal (`:x`), and all other numbers are decimal.
"""

from collections.abc import Callable
from enum import IntEnum
from typing import Any

from integration.conformance.text import MESSAGE_NAMES, describe_members, describe_progress
from metastore.node.raft.changes import ChangeRefusal
from metastore.node.raft.events import EventKind
from metastore.node.raft.model import (
    ChangeType,
    ConfigurationChange,
    LocalMessageRefused,
    PeerNotFound,
    ProposalDropped,
    RaftError,
    Transition,
)


class Level(IntEnum):
    DEBUG = 0
    INFO = 1
    WARN = 2
    ERROR = 3
    FATAL = 4
    NONE = 5


_MINE = "{id:x} [logterm: {last_term}, index: {last_index}, vote: {voted_for:x}]"
_THEIRS = "[logterm: {their_term}, index: {their_index}]"


_EVENTS = {
    # start and roles
    EventKind.CONFIGURATION_SWITCHED: (
        Level.INFO,
        "{id:x} switched to configuration {configuration}",
    ),
    EventKind.BECAME_FOLLOWER: (Level.INFO, "{id:x} became follower at term {term}"),
    EventKind.STARTED: (
        Level.INFO,
        "newRaft {id:x} [peers: [{voters}], term: {term}, commit: {commit}, applied: {applied}, "
        "lastindex: {last_index}, lastterm: {last_term}]",
    ),
    EventKind.BECAME_PRE_CANDIDATE: (Level.INFO, "{id:x} became pre-candidate at term {term}"),
    EventKind.BECAME_CANDIDATE: (Level.INFO, "{id:x} became candidate at term {term}"),
    EventKind.BECAME_LEADER: (Level.INFO, "{id:x} became leader at term {term}"),
    # elections
    EventKind.ELECTION_STARTED: (Level.INFO, "{id:x} is starting a new election at term {term}"),
    EventKind.VOTE_REQUESTED: (
        Level.INFO,
        "{id:x} [logterm: {last_term}, index: {last_index}] sent {type} request to {to:x} "
        "at term {term}",
    ),
    EventKind.VOTE_RECEIVED: (Level.INFO, "{id:x} received {type} from {sender:x} at term {term}"),
    EventKind.VOTE_REFUSAL_RECEIVED: (
        Level.INFO,
        "{id:x} received {type} rejection from {sender:x} at term {term}",
    ),
    EventKind.VOTES_COUNTED: (
        Level.INFO,
        "{id:x} has received {granted} {type} votes and {rejected} vote rejections",
    ),
    EventKind.VOTE_CAST: (
        Level.INFO,
        _MINE + " cast {type} for {sender:x} " + _THEIRS + " at term {term}",
    ),
    EventKind.VOTE_REFUSED: (
        Level.INFO,
        _MINE + " rejected {type} from {sender:x} " + _THEIRS + " at term {term}",
    ),
    EventKind.VOTE_IGNORED_BY_LEASE: (
        Level.INFO,
        _MINE + " ignored {type} from {sender:x} " + _THEIRS + " at term {term}: "
        "lease is not expired (remaining ticks: {remaining})",
    ),
    EventKind.UNPROMOTABLE: (Level.WARN, "{id:x} is unpromotable and can not campaign"),
    EventKind.UNAPPLIED_CHANGE_BLOCKS_CAMPAIGN: (
        Level.WARN,
        "{id:x} cannot campaign at term {term} since there are still pending configuration changes "
        "to apply",
    ),
    EventKind.QUORUM_LOST: (
        Level.WARN,
        "{id:x} stepped down to follower since quorum is not active",
    ),
    # terms
    EventKind.HIGHER_TERM_SEEN: (
        Level.INFO,
        "{id:x} [term: {own_term}] received a {type} message with higher term from {sender:x} "
        "[term: {term}]",
    ),
    EventKind.LOWER_TERM_IGNORED: (
        Level.INFO,
        "{id:x} [term: {own_term}] ignored a {type} message with lower term from {sender:x} "
        "[term: {term}]",
    ),
    EventKind.STALE_APPEND_REPLY_IGNORED: (
        Level.INFO,
        "{id:x} [term: {own_term}] ignored entry appends from a MsgStorageAppendResp message with "
        "lower term [term: {term}]",
    ),
    # leadership
    EventKind.LEADER_FORGOTTEN: (Level.INFO, "{id:x} forgetting leader {leader:x} at term {term}"),
    EventKind.FORGET_LEADER_REFUSED: (
        Level.ERROR,
        "ignoring MsgForgetLeader due to ReadOnlyLeaseBased",
    ),
    EventKind.TRANSFER_STARTED: (
        Level.INFO,
        "{id:x} [term {term}] starts to transfer leadership to {to:x}",
    ),
    EventKind.TIMEOUT_NOW_SENT: (
        Level.INFO,
        "{id:x} sends MsgTimeoutNow to {to:x} immediately as {to:x} already has up-to-date log",
    ),
    EventKind.TIMEOUT_NOW_RECEIVED: (
        Level.INFO,
        "{id:x} [term {term}] received MsgTimeoutNow from {sender:x} and starts an election to get "
        "leadership.",
    ),
    EventKind.PROPOSAL_WITHOUT_LEADER: (
        Level.INFO,
        "{id:x} no leader at term {term}; dropping proposal",
    ),
    # configuration
    EventKind.LEAVING_JOINT: (
        Level.INFO,
        "initiating automatic transition out of joint configuration {configuration}",
    ),
    EventKind.CHANGE_IGNORED: (
        Level.INFO,
        "{id:x} ignoring conf change {change} at config {configuration}: {reason}",
    ),
    # replication and log
    EventKind.APPEND_REJECTED: (
        Level.DEBUG,
        "{id:x} [logterm: {own_term}, index: {index}] rejected MsgApp "
        "[logterm: {their_term}, index: {index}] from {sender:x}",
    ),
    EventKind.APPEND_REJECTION_RECEIVED: (
        Level.DEBUG,
        "{id:x} received MsgAppResp(rejected, hint: (index {hint_index}, term {hint_term})) "
        "from {sender:x} for index {index}",
    ),
    EventKind.PROGRESS_DECREASED: (
        Level.DEBUG,
        "{id:x} decreased progress of {peer:x} to [{progress}]",
    ),
    EventKind.PEER_UNREACHABLE: (
        Level.DEBUG,
        "{id:x} failed to send message to {peer:x} because it is unreachable [{progress}]",
    ),
    EventKind.CONFLICT_FOUND: (
        Level.INFO,
        "found conflict at index {index} [existing term: {existing_term}, "
        "conflicting term: {conflicting_term}]",
    ),
    EventKind.UNSTABLE_REPLACED: (Level.INFO, "replace the unstable entries from index {index}"),
    EventKind.UNSTABLE_TRUNCATED: (
        Level.INFO,
        "truncate the unstable entries before index {index}",
    ),
    EventKind.STABLE_ENTRY_MISSING: (
        Level.INFO,
        "entry at index {index} missing from unstable log; ignoring",
    ),
    EventKind.STABLE_ENTRY_MISMATCHED: (
        Level.INFO,
        "entry at (index,term)=({index},{term}) mismatched with entry at ({index},{own_term}) in "
        "unstable log; ignoring",
    ),
    # snapshots
    EventKind.SNAPSHOT_SENT: (
        Level.DEBUG,
        "{id:x} [firstindex: {first_index}, commit: {commit}] sent "
        "snapshot[index: {index}, term: {term}] to {to:x} [{progress}]",
    ),
    EventKind.REPLICATION_PAUSED: (
        Level.DEBUG,
        "{id:x} paused sending replication messages to {to:x} [{progress}]",
    ),
    EventKind.SNAPSHOT_RECOVERED: (
        Level.DEBUG,
        "{id:x} recovered from needing snapshot, resumed sending replication messages to "
        "{peer:x} [{progress}]",
    ),
    EventKind.RESTORE_STARTED: (
        Level.INFO,
        "log [committed={commit}, applied={applied}, applying={applying}, "
        "unstable.offset={offset}, unstable.offsetInProgress={offset_in_progress}, "
        "len(unstable.Entries)={count}] starts to restore snapshot [index: {index}, term: {term}]",
    ),
    EventKind.SNAPSHOT_RESTORED: (
        Level.INFO,
        "{id:x} [commit: {commit}, lastindex: {last_index}, lastterm: {last_term}] restored "
        "snapshot [index: {index}, term: {term}]",
    ),
    EventKind.SNAPSHOT_ACCEPTED: (
        Level.INFO,
        "{id:x} [commit: {commit}] restored snapshot [index: {index}, term: {term}]",
    ),
}
ERRORS: dict[type[RaftError], str] = {
    ProposalDropped: "raft proposal dropped",
    PeerNotFound: "raft: cannot step as peer not found",
    LocalMessageRefused: "raft: cannot step raft local message",
}
REFUSALS = {
    ChangeRefusal.SIMPLE_WHILE_JOINT: "can't apply simple config change in joint config",
    ChangeRefusal.SEVERAL_VOTERS: "more than one voter changed without entering joint config",
    ChangeRefusal.ALREADY_JOINT: "config is already joint",
    ChangeRefusal.JOINT_WITHOUT_VOTERS: "can't make a zero-voter config joint",
    ChangeRefusal.NOT_JOINT: "can't leave a non-joint config",
    ChangeRefusal.NO_VOTER_LEFT: "removed all voters",
}
# The files word a refusal differently when the leader ignores a proposal.
_REASONS_TO_IGNORE = {
    ChangeRefusal.CHANGE_PENDING: (
        "possible unapplied conf change at index {pending_index} (applied to {applied})"
    ),
    ChangeRefusal.ALREADY_JOINT: "must transition out of joint config first",
    ChangeRefusal.NOT_JOINT: "not in joint state; refusing empty conf change",
}
_TRANSITIONS = {
    Transition.AUTO: "ConfChangeTransitionAuto",
    Transition.JOINT_IMPLICIT: "ConfChangeTransitionJointImplicit",
    Transition.JOINT_EXPLICIT: "ConfChangeTransitionJointExplicit",
}
_CHANGES = {
    ChangeType.ADD_VOTER: "ConfChangeAddNode",
    ChangeType.REMOVE: "ConfChangeRemoveNode",
    ChangeType.UPDATE: "ConfChangeUpdateNode",
    ChangeType.ADD_LEARNER: "ConfChangeAddLearnerNode",
}


def describe_event(node_id: int, kind: EventKind, fields: dict[str, Any]) -> tuple[Level, str]:
    """Returns the level and the text of the event's log line."""
    level, sentence = _EVENTS[kind]
    renderers: dict[str, Callable[[Any], str]] = {
        "type": lambda name: MESSAGE_NAMES[name],
        "voters": lambda voters: ",".join(f"{voter:x}" for voter in voters),
        "reason": lambda reason: _REASONS_TO_IGNORE[reason].format(**fields),
        "change": _describe_change,
        "configuration": describe_members,
        "progress": describe_progress,
    }
    rendered = {name: render(fields[name]) for name, render in renderers.items() if name in fields}
    return level, sentence.format(id=node_id, **(fields | rendered))


def _describe_change(change: ConfigurationChange) -> str:
    steps = "".join(
        f" changes:{{type:{_CHANGES[step.type]} node_id:{step.node_id}}}" for step in change.changes
    )
    return f"transition:{_TRANSITIONS[change.transition]}{steps}"
