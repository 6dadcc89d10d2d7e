"""Fuzz targets for the data between nodes: headers, Raft messages, snapshot transfers and the
member record."""

from collections.abc import Sequence
from typing import Any

import msgpack

from integration.fuzzing.mutation import Parts
from integration.fuzzing.targets import Target, each, of_one
from metastore.base.decoding import unpack
from metastore.node import codec
from metastore.node.member_record import (
    MemberRecord,
    Membership,
    RecordDamaged,
    decode_edits,
    encode_edits,
    first_membership,
)
from metastore.node.membership import registration_request
from metastore.node.raft import messages as m
from metastore.node.raft.model import (
    Change,
    ChangeType,
    ConfigurationChange,
    Entry,
    EntryType,
    Transition,
)
from metastore.transport.errors import Malformed
from metastore.transport.peers.peer_header import (
    NO_BOOTSTRAP,
    BootstrapId,
    Header,
    PeerRefusal,
    PeerVerifier,
    decode_header,
    decode_verdict,
    encode_header,
)
from metastore.transport.protocol import schema
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.member_ops import MemberInfo
from metastore.transport.snapshots import snapshot_frames
from metastore.transport.snapshots.snapshot_frames import FrameKind

SENDER, SELF = 2, 1
CLUSTER = 77
RECORDS = tuple(
    MemberRecord(number, role, *(f"tcp://h:{number}{place}" for place in range(4)), number, 0)
    for number, role in ((1, "voter"), (2, "voter"), (3, "learner"), (4, "voter"))
)
MEMBERSHIP = first_membership(RECORDS, 5)
_ENTRIES = (
    Entry(3, 11, EntryType.NORMAL, schema.encode_batch([schema.encode_request(((11,),))])),
    Entry(3, 12, EntryType.NORMAL, b""),
)
_CHANGE = ConfigurationChange(
    (Change(ChangeType.ADD_LEARNER, 3), Change(ChangeType.REMOVE, 2)),
    Transition.JOINT_IMPLICIT,
    encode_edits(RECORDS[2:], (2,)),
)


def _message(kind: type[m.Message], term: int = 3, **fields: Any) -> m.Message:
    return kind(sender=SENDER, to=SELF, term=term, **fields)


_VOTE = {"last_log_index": 9, "last_log_term": 2, "forced": False}
MESSAGES: tuple[m.Message, ...] = (
    _message(m.AppendEntries, prev_log_index=10, prev_log_term=2, commit_index=9, entries=_ENTRIES),
    _message(m.AppendEntriesReply, index=10, hint_index=0, hint_term=0, rejected=False),
    _message(m.Heartbeat, commit_index=9, read_sequence=1),
    _message(m.HeartbeatReply, read_sequence=1),
    _message(m.RequestVote, **_VOTE),
    _message(m.RequestVoteReply, rejected=True),
    _message(m.RequestPreVote, **_VOTE),
    _message(m.ReadIndex, 0, context=b"c"),
    _message(m.ReadIndexReply, read_index=4, context=b"c"),
    _message(m.TimeoutNow),
)
PAYLOADS = (
    *(codec.encode_messages((message,)) for message in MESSAGES),
    codec.encode_messages(MESSAGES),
)
NOTICES: tuple[codec.Notice, ...] = (
    codec.HasBacklog(),
    codec.HasSlowDisk(),
    codec.DigestReport(1, 12, 3, b"\x22" * 16),
    codec.ForwardedRequests(bytes(16), 3, 1, 2, [(b"c", "k" * 40, b"request")]),
    codec.ForwardedReplies(bytes(16), [b"frame"]),
    codec.RequestsLost(bytes(16), 4, 9),
)
HEADERS = tuple(
    encode_header(Header(CLUSTER, SENDER, directory, incarnation, to, 1, bootstrap))
    for directory, incarnation, to in ((2, 1, 0), (2, 3, SELF), (9, 1, 0))
    for bootstrap in (NO_BOOTSTRAP, BootstrapId(7, 8))
)
_METADATA = {
    **{"message_term": 3, "index": 9, "term": 2},
    "configuration": MEMBERSHIP.encode(),
}
OFFER = snapshot_frames.encode_offer(7, 1 << 20, b"\x22" * 32, _METADATA)
CHUNK = (snapshot_frames.encode_body(FrameKind.CHUNK, 7, 0, 12345), b"data" * 100)
RECEIVER_FRAMES = (
    snapshot_frames.encode_body(FrameKind.ACKNOWLEDGED, 7, 100, False),
    snapshot_frames.encode_body(FrameKind.DECLINED, 7, "no"),
    snapshot_frames.encode_body(FrameKind.COMPLETED, 7),
)
_INFO = MemberInfo(
    1,
    "voter",
    "member",
    "tcp://a:1",
    "tcp://a:2",
    "tcp://a:3",
    "tcp://a:4",
    5,
    0,
    "one",
    "http://a:5,https://a:6",
    "",
)
_ANSWERS = (
    schema.encode_results(((0, 1, CLUSTER, 6, (_INFO,)),)),
    schema.encode_results((Reason.REMOVED.detailed("removed by a recovery", 5, 2),)),
)


def _judged(parts: Parts) -> Any:
    """Passes headers from an unknown sender through all checks of a listening socket."""
    admission = PeerVerifier(CLUSTER, SELF, 1, {2: 2, 3: 0})
    admission.set_members({2: 2, 3: 0}, {4})
    for part in (*parts, *parts):
        judged = admission.verify(part)
        if isinstance(judged, PeerRefusal):
            admission.counted_as(part)
            admission.note_refused(part)
            admission.was_refused(part)
        elif judged not in (2, 3):
            raise RuntimeError(f"member {judged} was let in")
    return None


def _header(data: bytes) -> Header:
    header = decode_header(data)
    if isinstance(header, PeerRefusal):
        raise Malformed(header.value)
    return header


def _metadata(data: bytes) -> m.InstallSnapshot:
    metadata = unpack(data, codec.MalformedMessage)
    return codec.unpack_snapshot_metadata(metadata, SENDER, SELF)


def _sender_frame(frame: snapshot_frames.SenderFrame) -> Parts:
    if isinstance(frame, snapshot_frames.Offer):
        return (snapshot_frames.encode_offer(*frame),)
    return (snapshot_frames.encode_body(FrameKind.CHUNK, *frame[:3]), frame.data)


def _receiver_frame(frame: snapshot_frames.ReceiverFrame) -> Parts:
    kind = FrameKind[type(frame).__name__.upper()]
    return (snapshot_frames.encode_body(kind, *frame),)


def targets() -> Sequence[Target]:
    one = of_one
    malformed = (Malformed,)
    message = (codec.MalformedMessage,)
    verdicts = tuple((HEADERS[0], refusal.value.encode()) for refusal in PeerRefusal)
    return (
        Target("header", each(*HEADERS), one(_header), malformed, lambda h: (encode_header(h),)),
        Target("admission", (*each(*HEADERS), HEADERS), _judged),
        Target("verdict", verdicts, lambda parts: decode_verdict([*parts]), (ValueError,)),
        Target(
            "raft messages",
            each(*PAYLOADS),
            one(lambda d: codec.decode_messages(d, SENDER)),
            message,
            lambda messages: (codec.encode_messages(messages),),
        ),
        Target(
            "notices",
            each(*map(codec.encode_notice, NOTICES)),
            one(codec.decode_notice),
            message,
            lambda frame: (codec.encode_notice(frame),),
        ),
        Target("snapshot metadata", each(msgpack.packb(_METADATA)), one(_metadata), message),
        Target(
            "snapshot sender",
            ((OFFER,), CHUNK),
            lambda parts: snapshot_frames.decode_sender_frame([*parts]),
            malformed,
            _sender_frame,
        ),
        Target(
            "snapshot receiver",
            each(*RECEIVER_FRAMES),
            lambda parts: snapshot_frames.decode_receiver_frame([*parts]),
            malformed,
            _receiver_frame,
        ),
        *_membership_targets(),
    )


def _membership_targets() -> Sequence[Target]:
    one = of_one
    damaged = (RecordDamaged,)
    return (
        Target(
            "members",
            each(b"", MEMBERSHIP.encode()),
            one(Membership.decode),
            damaged,
            lambda membership: (membership.encode(),),
        ),
        Target(
            "member edits",
            each(b"", encode_edits(RECORDS, (4, 5))),
            one(decode_edits),
            damaged,
            lambda edits: (encode_edits(*edits),),
        ),
        Target(
            "configuration change",
            each(b"", _CHANGE.encode()),
            one(ConfigurationChange.decode),
            (ValueError,),
            lambda change: (change.encode(),),
        ),
        Target("join answer", each(*_ANSWERS), one(registration_request.decode_result_or_none)),
    )
