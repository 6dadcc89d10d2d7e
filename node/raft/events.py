"""Events that the core emits. Each kind of event has a log level and a sentence.

The handlers emit a kind and its fields. The sentences are defined only in this module and are part
of the conformance contract. In `EventKind`, node ids are hexadecimal (`:x`) and all other numbers
are decimal.
"""

from collections.abc import Callable
from enum import Enum, IntEnum
from typing import Any, TypeAlias

from metastore.node.raft.model import ChangeType, ConfigurationChange, Transition


class Level(IntEnum):
    DEBUG = 0
    INFO = 1
    WARN = 2
    ERROR = 3
    FATAL = 4
    NONE = 5


_D, _I, _W, _E = Level.DEBUG, Level.INFO, Level.WARN, Level.ERROR
_MINE = "{id:x} [logterm: {last_term}, index: {last_index}, vote: {voted_for:x}]"
_THEIRS = "[logterm: {their_term}, index: {their_index}]"


class EventKind(Enum):
    """A kind of event. Each value is a tuple (level, sentence)."""

    # start and roles
    CONFIGURATION_SWITCHED = (_I, "{id:x} switched to configuration {configuration}")
    BECAME_FOLLOWER = (_I, "{id:x} became follower at term {term}")
    STARTED = (
        _I,
        "newRaft {id:x} [peers: [{peers}], term: {term}, commit: {commit}, applied: {applied}, "
        "lastindex: {last_index}, lastterm: {last_term}]",
    )
    BECAME_PRE_CANDIDATE = (_I, "{id:x} became pre-candidate at term {term}")
    BECAME_CANDIDATE = (_I, "{id:x} became candidate at term {term}")
    BECAME_LEADER = (_I, "{id:x} became leader at term {term}")
    # elections
    ELECTION_STARTED = (_I, "{id:x} is starting a new election at term {term}")
    VOTE_REQUESTED = (
        _I,
        "{id:x} [logterm: {last_term}, index: {last_index}] sent {type} request to {to:x} "
        "at term {term}",
    )
    VOTE_RECEIVED = (_I, "{id:x} received {type} from {sender:x} at term {term}")
    VOTE_REFUSAL_RECEIVED = (_I, "{id:x} received {type} rejection from {sender:x} at term {term}")
    VOTES_COUNTED = (
        _I,
        "{id:x} has received {granted} {type} votes and {rejected} vote rejections",
    )
    VOTE_CAST = (_I, _MINE + " cast {type} for {sender:x} " + _THEIRS + " at term {term}")
    VOTE_REFUSED = (_I, _MINE + " rejected {type} from {sender:x} " + _THEIRS + " at term {term}")
    VOTE_IGNORED_BY_LEASE = (
        _I,
        _MINE + " ignored {type} from {sender:x} " + _THEIRS + " at term {term}: "
        "lease is not expired (remaining ticks: {remaining})",
    )
    UNPROMOTABLE = (_W, "{id:x} is unpromotable and can not campaign")
    UNAPPLIED_CHANGE_BLOCKS_CAMPAIGN = (
        _W,
        "{id:x} cannot campaign at term {term} since there are still pending configuration changes "
        "to apply",
    )
    QUORUM_LOST = (_W, "{id:x} stepped down to follower since quorum is not active")
    # terms
    HIGHER_TERM_SEEN = (
        _I,
        "{id:x} [term: {own_term}] received a {type} message with higher term from {sender:x} "
        "[term: {term}]",
    )
    LOWER_TERM_IGNORED = (
        _I,
        "{id:x} [term: {own_term}] ignored a {type} message with lower term from {sender:x} "
        "[term: {term}]",
    )
    STALE_APPEND_REPLY_IGNORED = (
        _I,
        "{id:x} [term: {own_term}] ignored entry appends from a MsgStorageAppendResp message with "
        "lower term [term: {term}]",
    )
    # leadership
    LEADER_FORGOTTEN = (_I, "{id:x} forgetting leader {leader:x} at term {term}")
    FORGET_LEADER_REFUSED = (_E, "ignoring MsgForgetLeader due to ReadOnlyLeaseBased")
    TRANSFER_STARTED = (_I, "{id:x} [term {term}] starts to transfer leadership to {to:x}")
    TIMEOUT_NOW_SENT = (
        _I,
        "{id:x} sends MsgTimeoutNow to {to:x} immediately as {to:x} already has up-to-date log",
    )
    TIMEOUT_NOW_RECEIVED = (
        _I,
        "{id:x} [term {term}] received MsgTimeoutNow from {sender:x} and starts an election to get "
        "leadership.",
    )
    PROPOSAL_WITHOUT_LEADER = (_I, "{id:x} no leader at term {term}; dropping proposal")
    # configuration
    LEAVING_JOINT = (
        _I,
        "initiating automatic transition out of joint configuration {configuration}",
    )
    CHANGE_IGNORED = (
        _I,
        "{id:x} ignoring conf change {change} at config {configuration}: {reason}",
    )
    # replication and log
    APPEND_REJECTED = (
        _D,
        "{id:x} [logterm: {own_term}, index: {index}] rejected MsgApp "
        "[logterm: {their_term}, index: {index}] from {sender:x}",
    )
    APPEND_REJECTION_RECEIVED = (
        _D,
        "{id:x} received MsgAppResp(rejected, hint: (index {hint_index}, term {hint_term})) "
        "from {sender:x} for index {index}",
    )
    PROGRESS_DECREASED = (_D, "{id:x} decreased progress of {peer:x} to [{progress}]")
    PEER_UNREACHABLE = (
        _D,
        "{id:x} failed to send message to {peer:x} because it is unreachable [{progress}]",
    )
    CONFLICT_FOUND = (
        _I,
        "found conflict at index {index} [existing term: {existing_term}, "
        "conflicting term: {conflicting_term}]",
    )
    UNSTABLE_REPLACED = (_I, "replace the unstable entries from index {index}")
    UNSTABLE_TRUNCATED = (_I, "truncate the unstable entries before index {index}")
    STABLE_ENTRY_MISSING = (_I, "entry at index {index} missing from unstable log; ignoring")
    STABLE_ENTRY_MISMATCHED = (
        _I,
        "entry at (index,term)=({index},{term}) mismatched with entry at ({index},{own_term}) in "
        "unstable log; ignoring",
    )
    # snapshots
    SNAPSHOT_SENT = (
        _D,
        "{id:x} [firstindex: {first_index}, commit: {commit}] sent "
        "snapshot[index: {index}, term: {term}] to {to:x} [{progress}]",
    )
    REPLICATION_PAUSED = (_D, "{id:x} paused sending replication messages to {to:x} [{progress}]")
    SNAPSHOT_RECOVERED = (
        _D,
        "{id:x} recovered from needing snapshot, resumed sending replication messages to "
        "{peer:x} [{progress}]",
    )
    RESTORE_STARTED = (
        _I,
        "log [committed={commit}, applied={applied}, applying={applying}, "
        "unstable.offset={offset}, unstable.offsetInProgress={offset_in_progress}, "
        "len(unstable.Entries)={count}] starts to restore snapshot [index: {index}, term: {term}]",
    )
    SNAPSHOT_RESTORED = (
        _I,
        "{id:x} [commit: {commit}, lastindex: {last_index}, lastterm: {last_term}] restored "
        "snapshot [index: {index}, term: {term}]",
    )
    SNAPSHOT_ACCEPTED = (
        _I,
        "{id:x} [commit: {commit}] restored snapshot [index: {index}, term: {term}]",
    )
    # any other dropped message, with the reason in words; for engineers, at level DEBUG only
    DROPPED = (_D, "{id:x} dropped {type} from {sender:x}: {reason}")

    @property
    def level(self) -> Level:
        return self.value[0]

    def describe(self, fields: dict[str, Any]) -> str:
        """Returns the sentence with the values of `fields`. Raises KeyError if one is missing."""
        return self.value[1].format(**fields)


Tracer: TypeAlias = Callable[[EventKind, dict[str, Any]], None]
"""A function that receives every event. The function must not call the core. If the core has no
tracer, its events are discarded."""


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


def describe_change(change: ConfigurationChange) -> str:
    """Returns the description of a change for the event CHANGE_IGNORED."""
    operations = "".join(
        f" changes:{{type:{_CHANGES[one.type]} node_id:{one.node_id}}}" for one in change.changes
    )
    return f"transition:{_TRANSITIONS[change.transition]}{operations}"
