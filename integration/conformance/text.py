"""Formats entries, messages, snapshots and Ready as the conformance files show them.

Also parses changes in their notation, `v1 l2 r3 u4`. Ids are hexadecimal in `describe_endpoint` and
`describe_members`, and otherwise decimal.
"""

import unicodedata
from collections.abc import Iterable, Iterator

from integration.conformance.datadriven import Directive
from metastore.node.raft import messages as m
from metastore.node.raft.configuration import Configuration
from metastore.node.raft.model import (
    APPEND_THREAD,
    APPLY_THREAD,
    NO_NODE,
    Change,
    ChangeType,
    ConfigurationChange,
    ConfigurationState,
    Entry,
    EntryType,
    HardState,
    RaftRole,
    ReadState,
    Snapshot,
    SoftState,
    Transition,
)
from metastore.node.raft.progress import Progress
from metastore.node.raft.ready import Ready

MESSAGE_NAMES = {
    "Campaign": "MsgHup",
    "SendHeartbeats": "MsgBeat",
    "CheckQuorum": "MsgCheckQuorum",
    "Propose": "MsgProp",
    "AppendEntries": "MsgApp",
    "AppendEntriesReply": "MsgAppResp",
    "RequestVote": "MsgVote",
    "RequestPreVote": "MsgPreVote",
    "RequestVoteReply": "MsgVoteResp",
    "RequestPreVoteReply": "MsgPreVoteResp",
    "InstallSnapshot": "MsgSnap",
    "Heartbeat": "MsgHeartbeat",
    "HeartbeatReply": "MsgHeartbeatResp",
    "ReportUnreachable": "MsgUnreachable",
    "ReportSnapshot": "MsgSnapStatus",
    "TransferLeadership": "MsgTransferLeader",
    "TimeoutNow": "MsgTimeoutNow",
    "ForgetLeader": "MsgForgetLeader",
    "ReadIndex": "MsgReadIndex",
    "ReadIndexReply": "MsgReadIndexResp",
    "StorageAppend": "MsgStorageAppend",
    "StorageAppendReply": "MsgStorageAppendResp",
    "StorageApply": "MsgStorageApply",
    "StorageApplyReply": "MsgStorageApplyResp",
}
ROLE_NAMES = {
    RaftRole.FOLLOWER: "StateFollower",
    RaftRole.PRE_CANDIDATE: "StatePreCandidate",
    RaftRole.CANDIDATE: "StateCandidate",
    RaftRole.LEADER: "StateLeader",
}
CHANGE_LETTERS = {
    ChangeType.ADD_VOTER: "v",
    ChangeType.ADD_LEARNER: "l",
    ChangeType.REMOVE: "r",
    ChangeType.UPDATE: "u",
}
_CONFIGURATION_ENTRY_NAMES = {
    EntryType.CONFIGURATION_V1: "EntryConfChange",
    EntryType.CONFIGURATION: "EntryConfChangeV2",
}
_ENDPOINTS = {NO_NODE: "None", APPEND_THREAD: "AppendThread", APPLY_THREAD: "ApplyThread"}
_SHORT_ESCAPES = {
    '"': '\\"',
    "\\": "\\\\",
    "\a": "\\a",
    "\b": "\\b",
    "\f": "\\f",
    "\n": "\\n",
    "\r": "\\r",
    "\t": "\\t",
    "\v": "\\v",
}


def quote(data: bytes) -> str:
    """Returns the bytes as a quoted string of Go. The bytes are usually, but not always, UTF-8."""
    # surrogateescape turns a byte that is not UTF-8 into U+DC80..U+DCFF, which UTF-8 cannot hold.
    return '"' + "".join(map(_quoted, data.decode("utf-8", "surrogateescape"))) + '"'


def _quoted(character: str) -> str:
    code = ord(character)
    if character in _SHORT_ESCAPES:
        return _SHORT_ESCAPES[character]
    if 0xDC80 <= code <= 0xDCFF:
        return f"\\x{code - 0xDC00:02x}"
    if character == " " or unicodedata.category(character)[0] in "LMNPS":
        return character
    if code < 0x80:
        return f"\\x{code:02x}"
    return f"\\u{code:04x}" if code < 0x10000 else f"\\U{code:08x}"


def describe_entry(entry: Entry) -> str:
    head = f"{entry.term}/{entry.index}"
    if entry.type is EntryType.NORMAL:
        return f"{head} EntryNormal {quote(entry.data)}"
    operations = describe_operations(ConfigurationChange.decode(entry.data))
    return f"{head} {_CONFIGURATION_ENTRY_NAMES[entry.type]} {operations}".rstrip(" ")


def describe_operations(change: ConfigurationChange) -> str:
    return " ".join(CHANGE_LETTERS[one.type] + str(one.node_id) for one in change.changes)


def describe_hard_state(state: HardState) -> str:
    vote = f" Vote:{state.voted_for}" if state.voted_for else ""
    return f"Term:{state.term}{vote} Commit:{state.commit_index}"


def describe_soft_state(state: SoftState) -> str:
    return f"Lead:{state.leader_id} State:{ROLE_NAMES[state.role]}"


def describe_configuration(state: ConfigurationState) -> str:
    def ids(values: tuple[int, ...]) -> str:
        return f"[{' '.join(map(str, values))}]"

    return (
        f"Voters:{ids(state.voters)} VotersOutgoing:{ids(state.voters_outgoing)} "
        f"Learners:{ids(state.learners)} LearnersNext:{ids(state.learners_next)} "
        f"AutoLeave:{str(state.auto_leave).lower()}"
    )


def describe_members(configuration: Configuration) -> str:
    text = "voters=" + _hex(configuration.voters)
    if configuration.is_joint:
        text += "&&" + _hex(configuration.voters_outgoing)
    if configuration.learners:
        text += " learners=" + _hex(configuration.learners)
    if configuration.learners_next:
        text += " learners_next=" + _hex(configuration.learners_next)
    return text + (" autoleave" if configuration.auto_leave else "")


def _hex(ids: Iterable[int]) -> str:
    return "(" + " ".join(f"{node_id:x}" for node_id in sorted(ids)) + ")"


def describe_progress(progress: Progress) -> str:
    state = f"State{progress.state.value.capitalize()}"  # as etcd prints it
    parts = [f"{state} match={progress.match_index} next={progress.next_index}"]
    if progress.is_learner:
        parts.append("learner")
    if progress.is_paused:
        parts.append("paused")
    if progress.pending_snapshot:
        parts.append(f"pendingSnap={progress.pending_snapshot}")
    if not progress.recently_active:
        parts.append("inactive")
    if progress.inflights.count:
        full = "[full]" if progress.inflights.is_full else ""
        parts.append(f"inflight={progress.inflights.count}{full}")
    return " ".join(parts)


def describe_snapshot(snapshot: Snapshot) -> str:
    configuration = describe_configuration(snapshot.configuration)
    return f"Index:{snapshot.index} Term:{snapshot.term} ConfState:{configuration}"


def describe_endpoint(node_id: int) -> str:
    return _ENDPOINTS.get(node_id) or f"{node_id:x}"


def describe_message(message: m.Message, indent: str = "") -> str:
    """Returns the text of a message without a final newline. `indent` precedes the first line and
    the continuation lines."""
    return indent + "".join(_message_parts(message, indent))


def _message_parts(message: m.Message, indent: str) -> Iterator[str]:
    yield f"{describe_endpoint(message.sender)}->{describe_endpoint(message.to)} "
    yield f"{MESSAGE_NAMES[message.name]} "
    state = getattr(message, "hard_state", None) or HardState()
    term = state.term if isinstance(message, m.StorageAppend) else message.term
    log_term, index = _log_position(message)
    yield f"Term:{term} Log:{log_term}/{index}"
    if getattr(message, "rejected", False):
        yield f" Rejected (Hint: {getattr(message, 'hint_index', 0)})"
    if commit := getattr(message, "commit_index", state.commit_index):
        yield f" Commit:{commit}"
    if state.voted_for:
        yield f" Vote:{state.voted_for}"
    yield _entries_part(getattr(message, "entries", ()), indent)
    snapshot = getattr(message, "snapshot", None)
    if snapshot is not None and snapshot.index:
        yield f"\n{indent}  Snapshot: {describe_snapshot(snapshot)}"
    if responses := getattr(message, "responses", ()):
        lines = [describe_message(response, indent + "  ") for response in responses]
        yield " Responses:[\n" + "\n".join(lines) + f"\n{indent}]"


def _log_position(message: m.Message) -> tuple[int, int]:
    """Returns (log term, index) as printed after `Log:`, or zeros if the message has neither."""
    match message:
        case m.AppendEntries():
            return message.prev_log_term, message.prev_log_index
        case m.AppendEntriesReply():
            return message.hint_term if message.rejected else 0, message.index
        case m.RequestVote() | m.RequestPreVote():
            return message.last_log_term, message.last_log_index
        case m.StorageAppendReply():
            return message.log_term, message.index
        case m.ReadIndexReply():
            return 0, message.read_index
        case _:
            return 0, 0


def _entries_part(entries: tuple[Entry, ...], indent: str) -> str:
    if not entries:
        return ""
    if len(entries) == 1:
        return f" Entries:[{describe_entry(entries[0])}]"
    lines = [f"\n{indent}  {describe_entry(entry)}" for entry in entries]
    return f" Entries:[{''.join(lines)}\n{indent}]"


def describe_ready(ready: Ready) -> str:
    parts = list(_ready_parts(ready))
    if not parts:
        return "<empty Ready>"
    return f"Ready MustSync={str(ready.must_sync).lower()}:\n" + "".join(parts)


def _ready_parts(ready: Ready) -> Iterator[str]:
    if ready.soft_state is not None:
        yield describe_soft_state(ready.soft_state) + "\n"
    if ready.hard_state is not None and not ready.hard_state.is_empty:
        yield f"HardState {describe_hard_state(ready.hard_state)}\n"
    if ready.read_states:
        yield f"ReadStates [{' '.join(map(_describe_read_state, ready.read_states))}]\n"
    yield from _listed("Entries:", map(describe_entry, ready.entries))
    if ready.snapshot is not None and ready.snapshot.index:
        yield f"Snapshot {describe_snapshot(ready.snapshot)}\n"
    yield from _listed("CommittedEntries:", map(describe_entry, ready.committed))
    yield from _listed("Messages:", map(describe_message, ready.messages))


def _describe_read_state(state: ReadState) -> str:
    return f"{{{state.read_index} [{' '.join(map(str, state.context))}]}}"


def _listed(title: str, lines: Iterable[str]) -> Iterator[str]:
    text = "".join(f"{line}\n" for line in lines)
    if text:
        yield f"{title}\n{text}"


_TYPES = {letter: kind for kind, letter in CHANGE_LETTERS.items()}
_TRANSITIONS = {
    None: Transition.AUTO,
    "auto": Transition.AUTO,
    "implicit": Transition.JOINT_IMPLICIT,
    "explicit": Transition.JOINT_EXPLICIT,
}


def parse_operations(directive: Directive) -> tuple[Change, ...]:
    """Raises MalformedFile for a word that is not an operation."""
    return tuple(_operation(directive, word) for word in directive.input.split())


def _operation(directive: Directive, word: str) -> Change:
    kind = _TYPES.get(word[0])
    if kind is None:
        raise directive.malformed(f"{word!r} is not a change: v, l, r or u and a node id")
    return Change(kind, directive.number_of(word[1:]))


def parse_change(directive: Directive) -> ConfigurationChange:
    """Raises MalformedFile."""
    changes = parse_operations(directive)
    name = directive.value_or_none("transition")
    if name not in _TRANSITIONS:
        raise directive.malformed(f"there is no transition {name!r}")
    transition = _TRANSITIONS[name]
    if directive.flag("v1") and (len(changes) != 1 or transition is not Transition.AUTO):
        raise directive.malformed("v1=true takes one change and the automatic transition")
    return ConfigurationChange(changes, transition)
