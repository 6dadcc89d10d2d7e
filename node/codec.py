"""Encodes and decodes the messages between nodes.

A payload is a msgpack array of messages, and each message is an array [tag, to, term, fields...].
node/raft defines the messages, and transport/ carries the bytes without decoding them. The data of
an entry is copied and never encoded again.

Received bytes can be hostile, so decoding raises MalformedMessage and no other exception. Decoding
returns only messages that a node may receive from another node. Local messages and storage messages
are refused, and so are gaps in the entries. If a message type requires a term, a term of 0 is
refused, because the core would treat the message as local.
"""

from collections.abc import Callable, Mapping, Sequence
from itertools import pairwise
from typing import Any

import msgpack

from metastore.base.quick_dataclass import quick_dataclass
from metastore.node.member_record import Membership
from metastore.node.raft import messages as m
from metastore.node.raft.model import ConfigurationState, Entry, EntryType, RaftFailed, Snapshot

PAYLOAD_BYTES_MAX = 64 << 20
MESSAGES_MAX = 1 << 16  # in one payload
ENTRIES_MAX = 1 << 17  # in one message; this many empty entries have more than 1 MiB
MEMBERS_MAX = 1024  # in one list of a configuration
CONTEXT_BYTES_MAX = 4096
_INTEGER_MAX = (1 << 63) - 1
_NO_INTEGER = "a field is no whole number from 0 to 2^63-1"
_ID_MAX = (1 << 64) - 3  # the two higher ids belong to the core's storage threads


class MalformedMessage(ValueError):
    """Raised for bytes that no node of this version sends. The text of the exception names the
    error."""


def encode_messages(messages: Sequence[m.Message]) -> bytes:
    """Returns one payload for one peer. Raises RaftFailed if a message must not leave the node."""
    rows = [_pack_message(message) for message in messages]
    return msgpack.packb(rows)  # type: ignore[no-any-return]


def decode_messages(data: bytes, sender: int) -> list[m.Message]:
    """Returns the messages of a payload in order. Raises MalformedMessage if the payload is
    invalid.

    `sender` is the node id that the transport has verified."""
    if len(data) > PAYLOAD_BYTES_MAX:
        raise MalformedMessage(f"{len(data)} bytes, at most {PAYLOAD_BYTES_MAX}")
    try:
        # Decode arrays as lists. A tuple uses all the memory for the length in its header, even if
        # the elements are missing. With nested headers, a few bytes could demand gigabytes.
        rows = msgpack.unpackb(data, use_list=True, max_array_len=ENTRIES_MAX, max_map_len=0)
    except Exception as error:
        raise MalformedMessage(f"not msgpack: {type(error).__name__}: {error}") from None
    if type(rows) is not list or len(rows) > MESSAGES_MAX:
        raise MalformedMessage(f"a payload is an array of at most {MESSAGES_MAX} messages")
    return [_unpack_message(row, sender) for row in rows]


def unpack_snapshot_facts(facts: Mapping[str, Any], sender: int, to: int) -> m.InstallSnapshot:
    """Returns the message whose fields were sent together with a snapshot file.

    `facts` must contain `message_term`, `index`, `term` and `configuration`. `configuration` is the
    encoded member list, which becomes the data of the snapshot. The checks are as strict as for
    other messages. Raises MalformedMessage if the facts are invalid."""
    try:
        packed = _bytes(facts["configuration"])
        state = Membership.decode(packed).configuration
        lists = (state.voters, state.voters_outgoing, state.learners, state.learners_next)
        fields = [facts["index"], facts["term"], *map(list, lists), state.auto_leave, packed]
        row = [_SHAPES[m.InstallSnapshot].tag, to, facts["message_term"], fields]
    except MalformedMessage:
        raise
    except Exception as error:
        raise MalformedMessage(f"snapshot facts: {type(error).__name__}: {error}") from None
    message = _unpack_message(row, sender)
    if not isinstance(message, m.InstallSnapshot):
        raise RaftFailed(f"{message.name} made from the facts of a snapshot")
    return message


def _pack_message(message: m.Message) -> list[Any]:
    shape = _SHAPES.get(type(message))
    if shape is None:
        raise RaftFailed(f"{message.name} never leaves its node")
    row = [shape.tag, message.to, message.term]
    for name, pack, _ in shape.fields:
        value = getattr(message, name)
        row.append(value if pack is None else pack(value))
    return row


def _unpack_message(row: Any, sender: int) -> m.Message:
    if type(row) is not list or len(row) < 3 or type(row[0]) is not int:
        raise MalformedMessage("a message is an array of tag, to, term and its fields")
    found = _BY_TAG.get(row[0])
    if found is None:
        raise MalformedMessage(f"unknown tag {row[0]}")
    kind, shape = found
    if len(row) != 3 + len(shape.fields):
        raise MalformedMessage(f"{kind.name} has {len(shape.fields)} fields, not {len(row) - 3}")
    to, term = _node_id(row[1]), _integer(row[2])
    if shape.has_term != (term > 0):
        raise MalformedMessage(f"{kind.name} with term {term}")
    values: dict[str, Any] = {"sender": sender}
    for (name, _, unpack), value in zip(shape.fields, row[3:], strict=True):
        if unpack is not None:
            values[name] = unpack(value)
        elif type(value) is int and 0 <= value <= _INTEGER_MAX:
            values[name] = value
        else:
            raise MalformedMessage(_NO_INTEGER)
    message = kind(to=to, term=term, **values)
    if shape.check is not None:
        shape.check(message)
    return message


# --- values of fields


def _integer(value: Any) -> int:
    if type(value) is not int or not 0 <= value <= _INTEGER_MAX:
        raise MalformedMessage(_NO_INTEGER)
    return value


def _node_id(value: Any) -> int:
    if type(value) is not int or not 1 <= value <= _ID_MAX:
        raise MalformedMessage("a field is no node id")
    return value


def _flag(value: Any) -> bool:
    if type(value) is not bool:
        raise MalformedMessage("a field is neither true nor false")
    return value


def _bytes(value: Any) -> bytes:
    if type(value) is not bytes:
        raise MalformedMessage("a field is not bytes")
    return value


def _context(value: Any) -> bytes:
    if len(_bytes(value)) > CONTEXT_BYTES_MAX:
        raise MalformedMessage(f"a context of {len(value)} bytes, at most {CONTEXT_BYTES_MAX}")
    return value  # type: ignore[no-any-return]


def _array(value: Any, count: int) -> list[Any]:
    if type(value) is not list or len(value) != count:
        raise MalformedMessage(f"a field is no array of {count}")
    return value


def _pack_entries(entries: Sequence[Entry]) -> list[tuple[int, int, int, bytes]]:
    return [(entry.index, entry.term, entry.type, entry.data) for entry in entries]


def _unpack_entries(value: Any) -> tuple[Entry, ...]:
    if type(value) is not list:
        raise MalformedMessage("entries are no array")
    return tuple([_unpack_entry(row) for row in value])


def _unpack_entry(row: Any) -> Entry:
    index, term, kind, data = _array(row, 4)
    if type(kind) is not int or not 0 <= kind < len(_ENTRY_TYPES):
        raise MalformedMessage("an entry of unknown type")
    return Entry(_integer(term), _integer(index), _ENTRY_TYPES[kind], _bytes(data))


def _pack_snapshot(snapshot: Snapshot) -> tuple[Any, ...]:
    state = snapshot.configuration
    lists = (state.voters, state.voters_outgoing, state.learners, state.learners_next)
    return (snapshot.index, snapshot.term, *lists, state.auto_leave, snapshot.data)


def _unpack_snapshot(value: Any) -> Snapshot:
    index, term, *lists, auto_leave, data = _array(value, 8)
    voters, outgoing, learners, learners_next = map(_ids, lists)
    state = ConfigurationState(voters, outgoing, learners, learners_next, _flag(auto_leave))
    return Snapshot(_integer(index), _integer(term), state, _bytes(data))


def _order(value: Any) -> tuple[int, ...]:
    if type(value) is not list or len(value) > MEMBERS_MAX:
        raise MalformedMessage(f"a list of members is no array of at most {MEMBERS_MAX}")
    return tuple(map(_node_id, value))


def _ids(value: Any) -> tuple[int, ...]:
    ids = _order(value)
    if any(low >= high for low, high in pairwise(ids)):
        raise MalformedMessage("a list of members is not ascending")
    return ids


# --- checks of whole messages


def _check_append(message: m.AppendEntries) -> None:
    """Refuses a gap or a falling term, which would break an invariant and stop the node."""
    index, term = message.prev_log_index, message.prev_log_term
    for entry in message.entries:
        index += 1
        if entry.index != index:
            raise MalformedMessage(f"entry {entry.index} where {index} belongs")
        if not term <= entry.term <= message.term or not entry.term:
            raise MalformedMessage(f"entry {index} of term {entry.term} after term {term}")
        term = entry.term


def _check_propose(message: m.Propose) -> None:
    if not message.entries or any(entry.index or entry.term for entry in message.entries):
        raise MalformedMessage("a proposal is entries without index and term")


def _check_snapshot(message: m.InstallSnapshot) -> None:
    snapshot = message.snapshot
    if not snapshot.index or not 0 < snapshot.term <= message.term:
        raise MalformedMessage(f"a snapshot at index {snapshot.index} of term {snapshot.term}")
    if not snapshot.configuration.voters:
        raise MalformedMessage("a snapshot without voters")


# --- the table of messages; a tag must never be used again for another message type

# The name of a field, and the functions that pack and unpack it. None: the value is packed as it
# is, and unpacked as an integer. Most fields are integers, so they need no function call.
_Field = tuple[str, Callable[[Any], Any] | None, Callable[[Any], Any] | None]
_ENTRY_TYPES = tuple(EntryType)


@quick_dataclass(frozen=True, slots=True)
class _Shape:
    tag: int
    fields: tuple[_Field, ...] = ()
    check: Callable[[Any], None] | None = None
    has_term: bool = True


def _integers(*names: str) -> tuple[_Field, ...]:
    return tuple((name, None, None) for name in names)


_ENTRIES: _Field = ("entries", _pack_entries, _unpack_entries)
_REJECTED: _Field = ("rejected", None, _flag)
_FORCED: _Field = ("forced", None, _flag)
_PROMISE: _Field = ("asks_for_promise", None, _flag)
_SUCCESSORS: _Field = ("successors", None, _order)
_CONTEXT: _Field = ("context", None, _context)
_SNAPSHOT: _Field = ("snapshot", _pack_snapshot, _unpack_snapshot)
# The `sender` of TransferLeadership is the intended new leader. Another node may forward the
# message.
_TARGET: _Field = ("sender", None, _node_id)
_LAST_LOG = _integers("last_log_index", "last_log_term")
_PREV_LOG = _integers("prev_log_index", "prev_log_term", "commit_index")

_SHAPES: dict[type[m.Message], _Shape] = {
    m.AppendEntries: _Shape(1, (*_PREV_LOG, _ENTRIES), _check_append),
    m.AppendEntriesReply: _Shape(2, (*_integers("index", "hint_index", "hint_term"), _REJECTED)),
    m.Heartbeat: _Shape(3, (*_integers("commit_index", "read_sequence"), _PROMISE, _SUCCESSORS)),
    m.HeartbeatReply: _Shape(4, _integers("read_sequence")),
    m.RequestVote: _Shape(5, (*_LAST_LOG, _FORCED)),
    m.RequestVoteReply: _Shape(6, (_REJECTED,)),
    m.RequestPreVote: _Shape(7, (*_LAST_LOG, _FORCED)),
    m.RequestPreVoteReply: _Shape(8, (_REJECTED,)),
    m.InstallSnapshot: _Shape(9, (_SNAPSHOT,), _check_snapshot),
    m.Propose: _Shape(10, (_ENTRIES,), _check_propose, has_term=False),
    m.ReadIndex: _Shape(11, (_CONTEXT,), has_term=False),
    m.ReadIndexReply: _Shape(12, (*_integers("read_index"), _CONTEXT)),
    m.TransferLeadership: _Shape(13, (_TARGET,)),
    m.TimeoutNow: _Shape(14),
}
_BY_TAG = {shape.tag: (kind, shape) for kind, shape in _SHAPES.items()}
