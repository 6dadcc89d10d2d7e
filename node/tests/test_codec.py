"""The encoding of messages between nodes. Invalid bytes raise only MalformedMessage."""

import contextlib
from typing import Any

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from metastore.node import codec
from metastore.node.codec import (
    MalformedMessage,
    decode_messages,
    encode_messages,
    unpack_snapshot_metadata,
)
from metastore.node.member_record import Membership
from metastore.node.raft import messages as m
from metastore.node.raft.model import (
    ConfigurationState,
    Entry,
    EntryType,
    HardState,
    RaftFailed,
)

SENDER = 7
ids = st.integers(1, (1 << 64) - 3)
integers = st.integers(0, (1 << 63) - 1)


@st.composite
def appends(draw: st.DrawFn) -> m.AppendEntries:
    prev_log_index = draw(st.integers(0, 1 << 40))
    terms = sorted(draw(st.lists(st.integers(1, 1 << 40), min_size=2, max_size=6)))
    entries = tuple(
        Entry(term, prev_log_index + 1 + place, draw(st.sampled_from(EntryType)), draw(st.binary()))
        for place, term in enumerate(terms[1:-1])
    )
    return m.AppendEntries(
        sender=SENDER,
        to=draw(ids),
        term=terms[-1],
        prev_log_index=prev_log_index,
        prev_log_term=terms[0],
        entries=entries,
        commit_index=draw(integers),
    )


def with_term(kind: type[m.Message], **fields: st.SearchStrategy[Any]) -> st.SearchStrategy[Any]:
    return st.builds(kind, sender=st.just(SENDER), to=ids, term=st.integers(3, 1 << 40), **fields)


def without_term(kind: type[m.Message], **fields: st.SearchStrategy[Any]) -> st.SearchStrategy[Any]:
    return st.builds(kind, sender=st.just(SENDER), to=ids, term=st.just(0), **fields)


votes = {"last_log_index": integers, "last_log_term": integers, "forced": st.booleans()}
messages = st.one_of(
    appends(),
    with_term(
        m.AppendEntriesReply,
        index=integers,
        rejected=st.booleans(),
        hint_index=integers,
        hint_term=integers,
    ),
    with_term(m.Heartbeat, commit_index=integers, read_sequence=integers),
    with_term(m.HeartbeatReply, read_sequence=integers),
    with_term(m.RequestVote, **votes),
    with_term(m.RequestPreVote, **votes),
    with_term(m.RequestVoteReply, rejected=st.booleans()),
    with_term(m.RequestPreVoteReply, rejected=st.booleans()),
    without_term(m.ReadIndex, context=st.binary(max_size=64)),
    with_term(m.ReadIndexReply, read_index=integers, context=st.binary(max_size=64)),
    with_term(m.TimeoutNow),
    st.builds(m.TransferLeadership, sender=ids, to=ids, term=st.integers(1, 9)),
)


@given(st.lists(messages, max_size=5))
def test_encoded_messages_decode_to_the_same_messages(sent: list[m.Message]) -> None:
    assert decode_messages(encode_messages(sent), SENDER) == sent


@given(messages, st.integers(1, 200))
def test_a_truncated_payload_is_malformed(message: m.Message, cut: int) -> None:
    data = encode_messages([message])
    with pytest.raises(MalformedMessage):
        decode_messages(data[: max(0, len(data) - cut)], SENDER)


LOCAL = [
    m.Propose(to=1),
    m.Campaign(to=1),
    m.SendHeartbeats(to=1),
    m.CheckQuorum(to=1),
    m.ReportUnreachable(to=1),
    m.ReportSnapshot(to=1),
    m.ForgetLeader(to=1),
    m.StorageAppend(to=1, hard_state=HardState(1, 1, 1)),
    m.StorageAppendReply(to=1),
    m.StorageApply(to=1),
    m.StorageApplyReply(to=1),
]


@pytest.mark.parametrize("message", LOCAL, ids=lambda message: message.name)
def test_local_and_storage_messages_cannot_be_encoded(message: m.Message) -> None:
    with pytest.raises(RaftFailed, match="local message"):
        encode_messages([message])


def row(*fields: Any) -> bytes:
    return codec.RAFT + msgpack.packb([list(fields)])  # type: ignore[no-any-return]


ENTRY = [6, 3, 0, b"x"]
REFUSED = {
    "a map": codec.RAFT + msgpack.packb({}),
    "an unknown tag": row(99, 1, 3),
    "a tag that is true": row(True, 1, 3, 5, 2, 4, []),
    "a field too few": row(4, 1, 3),
    "a field too many": row(4, 1, 3, 5, 6, 0),
    "receiver 0": row(4, 0, 3, 5),
    "a receiver that is a storage thread": row(4, (1 << 64) - 1, 3, 5),
    "a negative number": row(4, 1, 3, -5),
    "a number above 2^63-1": row(4, 1, 3, 1 << 63),
    "a term that is text": row(4, 1, "3", 5),
    "a flag that is a number": row(6, 1, 3, 1),
    "bytes that are text": row(9, 1, 0, "read"),
    "a context too long": row(9, 1, 0, bytes(codec.CONTEXT_BYTES_MAX + 1)),
    "term 0 of a heartbeat": row(3, 1, 0, 4, 1, []),
    "a term in a read": row(9, 1, 3, b"read"),
    "a gap before the entries": row(1, 1, 3, 4, 2, 4, [ENTRY]),
    "a gap between entries": row(1, 1, 3, 5, 2, 4, [ENTRY, [8, 3, 0, b""]]),
    "entries older than what precedes them": row(1, 1, 5, 5, 4, 4, [ENTRY]),
    "entries newer than their message": row(1, 1, 2, 5, 2, 4, [ENTRY]),
    "an entry of term 0": row(1, 1, 3, 5, 0, 4, [[6, 0, 0, b"x"]]),
    "unknown entry type": row(1, 1, 3, 5, 2, 4, [[6, 3, 3, b"x"]]),
    "an entry with three fields": row(1, 1, 3, 5, 2, 4, [[6, 3, 0]]),
    "an entry whose data is text": row(1, 1, 3, 5, 2, 4, [[6, 3, 0, "x"]]),
    "entries that are bytes": row(1, 1, 3, 5, 2, 4, b"x"),
    "a transfer to nobody": row(11, 1, 3, 0),
}


@pytest.mark.parametrize("data", REFUSED.values(), ids=REFUSED)
def test_messages_with_invalid_fields_are_malformed(data: bytes) -> None:
    with pytest.raises(MalformedMessage):
        decode_messages(data, SENDER)


@pytest.mark.parametrize("data", [row(4, 1, 3), row(4, 1, 0, 5)])
def test_the_error_for_a_malformed_message_names_its_type(data: bytes) -> None:
    with pytest.raises(MalformedMessage, match="HeartbeatReply"):
        decode_messages(data, SENDER)


def test_a_payload_above_its_limit_is_refused_before_it_is_decoded(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    data = row(4, 1, 3, 5)
    monkeypatch.setattr(codec, "PAYLOAD_BYTES_MAX", len(data) - 1)
    monkeypatch.setattr(msgpack, "unpackb", None)
    with pytest.raises(MalformedMessage, match="the limit is"):
        decode_messages(data, SENDER)


def test_more_messages_or_entries_than_the_limits_are_refused(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    data = codec.RAFT + msgpack.packb([[12, 1, 3]] * 5)
    assert len(decode_messages(data, SENDER)) == 5
    monkeypatch.setattr(codec, "MESSAGES_MAX", 4)
    with pytest.raises(MalformedMessage, match="at most 4 messages"):
        decode_messages(data, SENDER)
    monkeypatch.setattr(codec, "ENTRIES_MAX", 4)
    with pytest.raises(MalformedMessage, match="not msgpack"):
        decode_messages(data, SENDER)


def test_nested_array_headers_with_huge_lengths_are_malformed() -> None:
    with pytest.raises(MalformedMessage):
        decode_messages(codec.RAFT + b"\xdd\x00\x01\xff\xff" * 2000, SENDER)


def test_the_sender_in_a_leadership_transfer_is_the_next_leader() -> None:
    data = encode_messages([m.TransferLeadership(sender=3, to=1, term=2)])
    assert decode_messages(data, sender=2)[0].sender == 3


def test_the_sender_of_other_messages_is_the_node_that_the_transport_verified() -> None:
    data = encode_messages([m.TimeoutNow(sender=3, to=1, term=2)])
    assert decode_messages(data, sender=2)[0].sender == 2


def test_the_data_of_an_entry_is_encoded_unchanged() -> None:
    data = bytes(range(256)) * 400
    entry = Entry(3, 6, EntryType.NORMAL, data)
    encoded = encode_messages([m.AppendEntries(to=2, term=3, prev_log_index=5, entries=(entry,))])
    assert data in encoded
    assert len(encoded) < len(data) + 40


@pytest.mark.parametrize(
    ("index", "term", "voters"),
    [(0, 2, (1,)), (5, 0, (1,)), (5, 4, (1,)), (5, 2, ()), (5, 2, (2, 1))],
)
def test_impossible_metadata_of_a_snapshot_is_malformed(index: int, term: int, voters: Any) -> None:
    record = Membership(ConfigurationState(voters), ()).encode()
    metadata = {"message_term": 3, "index": index, "term": term, "configuration": record}
    with pytest.raises(MalformedMessage):
        codec.unpack_snapshot_metadata(metadata, SENDER, 1)


def test_the_kind_byte_separates_raft_messages_from_notices() -> None:
    with pytest.raises(MalformedMessage):
        decode_messages(codec.encode_notice(codec.HasBacklog()), SENDER)
    with pytest.raises(MalformedMessage):
        codec.decode_notice(encode_messages([]))


@pytest.mark.parametrize(
    "notice",
    [
        codec.DigestReport(1, 0, 7, bytes(16)),
        codec.DigestReport(1, 7, 7, bytes(15)),
        codec.ForwardedRequests(bytes(16), 3, 2, 1, []),
        codec.ForwardedRequests(bytes(16), 3, 1, 1, [(b"c", b"", b"")]),
        codec.ForwardedRequests(bytes(16), 3, 1, 1, [(bytes(256), "", b"")]),
    ],
)
def test_notices_with_invalid_fields_are_malformed(notice: codec.Notice) -> None:
    with pytest.raises(MalformedMessage):
        codec.decode_notice(codec.encode_notice(notice))


# Every field of every message, with a value of every wrong type (H8)

OWN, TERM = 1, 9
NUMBERS = (True, -1, 0, 1, 1.5, 1 << 63, (1 << 64) - 1)
VALUES: tuple[Any, ...] = (None, *NUMBERS, b"", b"x", "", "x", [], [[]], [1], [[1, 2]])
A_MAP_WITH_A_KEY_TWICE = b"\x82\xa1a\x01\xa1a\x02"

ENTRIES = (Entry(5, 8, EntryType.NORMAL, b"data"), Entry(9, 9, EntryType.NORMAL, b""))
MESSAGES: tuple[m.Message, ...] = (
    m.AppendEntries(
        sender=SENDER, to=OWN, term=TERM, prev_log_index=7, prev_log_term=5, entries=ENTRIES
    ),
    m.AppendEntriesReply(sender=SENDER, to=OWN, term=TERM, index=8),
    m.Heartbeat(sender=SENDER, to=OWN, term=TERM, commit_index=7),
    m.HeartbeatReply(sender=SENDER, to=OWN, term=TERM),
    m.RequestVote(sender=SENDER, to=OWN, term=TERM, last_log_index=8, last_log_term=5),
    m.RequestVoteReply(sender=SENDER, to=OWN, term=TERM),
    m.RequestPreVote(sender=SENDER, to=OWN, term=TERM, last_log_index=8, last_log_term=5),
    m.RequestPreVoteReply(sender=SENDER, to=OWN, term=TERM),
    m.ReadIndex(sender=SENDER, to=OWN, context=b"c"),
    m.ReadIndexReply(sender=SENDER, to=OWN, term=TERM, read_index=7, context=b"c"),
    m.TransferLeadership(sender=SENDER, to=OWN, term=TERM),
    m.TimeoutNow(sender=SENDER, to=OWN, term=TERM),
)


def places(value: Any, path: tuple[int, ...] = ()) -> list[tuple[int, ...]]:
    """Returns the path to each element of nested lists. The empty path means the whole value."""
    found = [path]
    if isinstance(value, list):
        for number, inner in enumerate(value):
            found += places(inner, (*path, number))
    return found


def replaced(value: Any, path: tuple[int, ...], by: Any) -> Any:
    if not path:
        return by
    first, *rest = path
    return [replaced(v, tuple(rest), by) if n == first else v for n, v in enumerate(value)]


def test_these_tests_cover_every_type_of_message_between_nodes() -> None:
    assert {type(message) for message in MESSAGES} == set(codec._SHAPES)


@pytest.mark.parametrize("message", MESSAGES, ids=lambda message: message.name)
def test_a_message_with_a_changed_field_is_malformed_or_encodes_to_the_same_bytes(
    message: m.Message,
) -> None:
    data = codec.encode_messages([message])
    rows = msgpack.unpackb(data[1:])
    refused = 0
    for path in places(rows):
        for value in VALUES:
            packed = codec.RAFT + msgpack.packb(replaced(rows, path, value))
            try:
                decoded = decode_messages(packed, SENDER)
            except MalformedMessage:
                refused += 1
                continue
            # An accepted message must encode to the same bytes again.
            assert codec.encode_messages(decoded) == packed
    assert refused > len(VALUES)


@pytest.mark.parametrize("message", MESSAGES, ids=lambda message: message.name)
def test_a_map_anywhere_in_a_message_is_malformed(message: m.Message) -> None:
    rows = msgpack.unpackb(codec.encode_messages([message])[1:])
    mark = b"here comes a map"
    for path in places(rows):
        packed = codec.RAFT + msgpack.packb(replaced(rows, path, mark))
        with_map = packed.replace(msgpack.packb(mark), A_MAP_WITH_A_KEY_TWICE)
        assert with_map != packed
        with pytest.raises(MalformedMessage):
            decode_messages(with_map, SENDER)


@pytest.mark.parametrize("name", ["message_term", "index", "term", "configuration"])
def test_wrong_or_missing_snapshot_metadata_raises_only_malformed_message(name: str) -> None:
    record = Membership(ConfigurationState((OWN,))).encode()
    metadata = {"message_term": TERM, "index": 7, "term": 5, "configuration": record}
    assert unpack_snapshot_metadata(metadata, SENDER, OWN).term == TERM
    for value in (*VALUES, {}, {"a": 1}):
        with contextlib.suppress(MalformedMessage):
            unpack_snapshot_metadata({**metadata, name: value}, SENDER, OWN)
    del metadata[name]
    with pytest.raises(MalformedMessage):
        unpack_snapshot_metadata(metadata, SENDER, OWN)
