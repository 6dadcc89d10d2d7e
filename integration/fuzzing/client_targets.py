"""Fuzz targets for messages between clients and nodes, for requests to the status socket, and for
the requests with which libzmq checks keys.
"""

from collections.abc import Sequence
from typing import Any

import msgpack
from fuzzing.mutation import Parts
from fuzzing.targets import Target, each, of_one

from metastore.engines.contract import EntryUnreadable, LogRecord
from metastore.engines.memory.store import empty_state
from metastore.node.access.admission import decode_operations, operations_to_allow
from metastore.transport import handshakes, status_socket
from metastore.transport.errors import Malformed
from metastore.transport.limits import ANSWER_FRAME_BYTES_MAX
from metastore.transport.protocol import auth_ops, envelope, member_ops, schema
from metastore.transport.protocol.auth_ops import AuthAction, auth
from metastore.transport.protocol.envelope import decode_array
from metastore.transport.protocol.member_ops import ChangeKind, MemberRequest, Role

KV = (b"a", b"value", 3, 4, 2, 0)
_MEMBER = (2, "tcp://127.0.0.1:12001", "tcp://127.0.0.1:12002")
_PLACES = ("tcp://a:1", "tcp://a:2", "tcp://a:3", "tcp://a:4")

_TOKEN = "k" * auth_ops.KEY_CHARACTERS
_TOKEN_ADD = auth(AuthAction.TOKEN_ADD, "web", _TOKEN, ((2, b"a", b"b"),))
_ROOT = (auth_ops.as_user("root", 99),)
AUTH_OPERATIONS: tuple[tuple[schema.Operation, ...], ...] = (
    (
        auth(AuthAction.USER_ADD, "root", b"hash"),
        auth(AuthAction.USER_GRANT, "root", "root"),
        auth(AuthAction.ROLE_ADD, "r"),
        auth(AuthAction.ROLE_GRANT, "r", 2, b"a", b"c"),
        auth(AuthAction.ENABLE, b"s" * auth_ops.SECRET_BYTES),
    ),
    (*_ROOT, auth(AuthAction.USER_LIST), auth(AuthAction.ROLE_GET, "r"), schema.range_(b"a")),
    (*_ROOT, auth(AuthAction.ROLE_REVOKE, "r", b"a", b"c"), auth(AuthAction.DISABLE)),
    (*_ROOT, auth(AuthAction.CHECK, 1, b"a", b"\0")),
    (*_ROOT, (schema.Op.HASH, 0)),
    ((schema.Op.SESSION, 5, 2, 1), auth_ops.as_user("", 1), schema.put(b"s", b"1", lease=7)),
    (_TOKEN_ADD, auth(AuthAction.TOKEN_LIST), auth(AuthAction.TOKEN_REVOKE, "web", 0)),
    (auth_ops.as_token(_TOKEN), (schema.Op.SESSION, 5, 3, 1), schema.put(b"a", b"1")),
    (auth(AuthAction.CREDENTIALS, "root"), auth(AuthAction.STATUS)),
    (auth(AuthAction.USER_CHANGE_PASSWORD, "root", b""), auth(AuthAction.USER_DELETE, "root")),
)
OPERATIONS: tuple[tuple[schema.Operation, ...], ...] = (
    (schema.put(b"a", b"1"),),
    (schema.put(b"a", b"1", lease=7, prev_kv=True), schema.range_(b"", b"\0")),
    (schema.delete_range(b"a", b"c", prev_kv=True),),
    (schema.filtered_range(schema.range_(b"a", b"z", limit=3), sort_order=2, sort_target=3),),
    (
        schema.txn(
            [schema.compare(1, 0, b"a", 0), schema.compare(3, 1, b"b", b"x", b"c")],
            [schema.put(b"a", b"2"), schema.txn([], [schema.range_(b"a")])],
            [schema.delete_range(b"b")],
        ),
    ),
    ((schema.Op.COMPACT, 1, False), (schema.Op.HASH, 0), (schema.Op.ALARMS,)),
    ((schema.Op.LEASE_GRANT, 7, 60), (schema.Op.LEASE_KEEP_ALIVE, 7)),
    ((schema.Op.LEASE_TIME_TO_LIVE, 7, True), (schema.Op.LEASES,), (schema.Op.LEASE_REVOKE, 7)),
    ((schema.Op.SESSION_OPEN, 5),),
    ((schema.Op.SESSION, 5, 1, 1), schema.put(b"s", b"1")),
    ((schema.Op.SESSION_CLOSE, 5),),
    *AUTH_OPERATIONS,
)
REQUESTS = tuple(map(schema.encode_request, OPERATIONS))
_INTERNAL = (
    schema.encode_internal(3, ((schema.Op.LEASE_EXPIRE, 7, 1), (schema.Op.ALARM, 1, True))),
    schema.encode_internal(3, ((schema.Op.LEASE_CHECKPOINT, 7, 1, 30), (6, 1, False))),
)
_RESULTS = (
    ((0, 3, None), (0, 4, KV)),
    ((0, 3, 1, (KV,)), (0, 3, (KV, KV), False, 2)),
    ((0, 3, True, ((0, 3, None),)), (3, "no"), (0, 3, 7, 60)),
)
_CHANGES = (
    (ChangeKind.ADD, 4, Role.VOTER.value, *_PLACES, 0, "https://h:2380"),
    (ChangeKind.JOIN, 4, Role.LEARNER.value, *_PLACES, 1 << 60, "four", "http://h:1", "", 1, None),
    (ChangeKind.JOIN, 5, Role.VOTER.value, *_PLACES, 1 << 60, "", "", "", 2, (1 << 63, 0)),
    (ChangeKind.UPDATE, 4, *_PLACES, None, ""),
)
MEMBER_REQUESTS = tuple(
    schema.encode_request((operation,))
    for operation in (
        member_ops.members(),
        member_ops.move_leader(2),
        member_ops.member_change(_CHANGES),
        member_ops.member_change(((ChangeKind.PROMOTE, 4), (ChangeKind.REMOVE, 5)), is_forced=True),
        member_ops.member_change(((ChangeKind.ENROLL, 0, "voter", "a", "b", "c", "d", 7, 4, 9),)),
    )
)

CLIENT_FRAMES = (
    envelope.encode_hello(1),
    envelope.encode_hello(2, 12345),
    *(envelope.encode_request_frame(3, level % 3, data) for level, data in enumerate(REQUESTS)),
    *(envelope.encode_request_frame(4, 0, data) for data in MEMBER_REQUESTS),
    envelope.encode_request_frame(5, 0, REQUESTS[0], may_be_forwarded=True),
    msgpack.packb((1, 2, 3, 0, REQUESTS[0])),
    envelope.encode_watch(5, b"a", b"b", 1, envelope.ALL_FLAGS, 10),
    envelope.encode_credit(5, 3),
    envelope.encode_progress_request(5),
    envelope.encode_cancel(5),
    envelope.encode_backup_request(6),
    envelope.encode_fetch(7, 6, 0, 1000),
)
_EVENTS = envelope.encode_event_list(((KV, None), ((b"b", b"", 0, 5, 0, 0), KV)))
NODE_FRAMES = (
    envelope.encode_welcome(1, 9, 1, 2, (_MEMBER, (3, "", ""))),
    envelope.encode_results_frame(3, schema.encode_results(_RESULTS[0])),
    envelope.encode_error(3, "not_leader", "node 2 leads", 2),
    envelope.encode_watched(5, 8),
    envelope.encode_events(5, 8, _EVENTS, True),
    envelope.encode_canceled(5, 4, "compacted"),
)
_BACKUPS = (
    envelope.encode_backup_ready(6, 1000, 5, 9, b"\x11" * 32),
    envelope.encode_fetched(7, b"piece"),
)
QUESTIONS = tuple(
    msgpack.packb({"method": name}) for name in ("status", "raft_status", "no such thing")
)

_ENCODERS: dict[type, Any] = {
    envelope.Hello: envelope.encode_hello,
    envelope.Request: envelope.encode_request_frame,
    envelope.WatchRequest: envelope.encode_watch,
    envelope.Credit: envelope.encode_credit,
    envelope.Cancel: envelope.encode_cancel,
    envelope.ProgressRequest: envelope.encode_progress_request,
    envelope.BackupRequest: envelope.encode_backup_request,
    envelope.Fetch: envelope.encode_fetch,
    envelope.Welcome: envelope.encode_welcome,
    envelope.Results: envelope.encode_results_frame,
    envelope.Error: envelope.encode_error,
    envelope.Watched: envelope.encode_watched,
    envelope.Events: envelope.encode_events,
    envelope.Canceled: envelope.encode_canceled,
    envelope.BackupReady: envelope.encode_backup_ready,
    envelope.Fetched: envelope.encode_fetched,
}


def _encoded(frame: Any) -> Parts:
    return (_ENCODERS[type(frame)](*frame),)


def _backup_answer(data: bytes) -> Any:
    frame = envelope.decode_node_backup_frame(decode_array(data, ANSWER_FRAME_BYTES_MAX))
    if frame is None:
        raise Malformed("of another kind")
    return frame


def _member_request(request: MemberRequest) -> Parts:
    operation: Sequence[Any] = member_ops.members()
    if request.operation == member_ops.MOVE_LEADER:
        operation = member_ops.move_leader(request.target)
    elif request.operation == member_ops.MEMBER_CHANGE:
        operation = member_ops.member_change(request.changes, is_forced=request.is_forced)
    return (schema.encode_request((operation,)),)


def _permission(parts: Parts) -> Any:
    """Checks whether a token may send a decoded frame."""
    frame = envelope.decode_client_frame(b"".join(parts))
    requested = decode_operations(frame.request) if isinstance(frame, envelope.Request) else ()
    operations = operations_to_allow(frame, requested)
    state = empty_state().state
    state.apply(LogRecord(3, 1, 0, schema.encode_batch([schema.encode_request([_TOKEN_ADD])])))
    refusal = state.authorizer.refusal_or_none(auth_ops.as_token(_TOKEN), operations)
    state.let_go()
    return refusal


def _applied(parts: Parts) -> Any:
    """Applies an entry. This must never raise, because every replica applies the entries that a
    leader has accepted.
    """
    state = empty_state().state
    for place, data in enumerate(parts, 1):
        try:
            state.apply(LogRecord(3, place, 0, data))
        except EntryUnreadable:
            requests = list(filter(_is_readable, _requests(data)))
            if requests:
                state.apply(LogRecord(3, place, 0, schema.encode_batch(requests)))
        state.read(data)
    keys = list(state.meta_rows())
    state.let_go()
    return keys


def _requests(batch: bytes) -> Sequence[bytes]:
    try:
        return schema.decode_batch(batch)
    except schema.MalformedRequest:
        return ()


def _is_readable(request: bytes) -> bool:
    try:
        return bool(schema.decode_request(request))
    except schema.MalformedRequest:
        return False


class _Zap(handshakes.ZapHandler):
    """The handler without its socket and its thread."""

    def __init__(self) -> None:
        self._allow = lambda domain, key: "" if key.startswith("a") else "not you"
        self._refusals = handshakes.Refusals()

    def asked(self, parts: Parts) -> list[bytes] | None:
        return self._answer_or_none(parts)


def _key_question(parts: Parts) -> Any:
    answer = _Zap().asked(parts)
    if answer is not None and (len(answer) != 8 or answer[4] not in (b"200", b"400", b"500")):
        raise RuntimeError(f"libzmq would not understand {answer!r}")
    return answer


def targets() -> Sequence[Target]:
    batches = tuple((schema.encode_batch(REQUESTS[start:]),) for start in (0, 4, 9))
    applied = (*batches, *each(*_INTERNAL), (*batches[0], *batches[1], _INTERNAL[0]))
    one, malformed, request = of_one, (Malformed,), (schema.MalformedRequest,)
    key = (b"\0\1", b"", b"1.0", b"7", b"client", b"127.0.0.1", b"", b"CURVE", b"k" * 32)
    clients = (each(*CLIENT_FRAMES), one(envelope.decode_client_frame), malformed, _encoded)
    nodes = (each(*NODE_FRAMES), one(envelope.decode_node_frame), malformed, _encoded)
    backups = (each(*_BACKUPS), one(_backup_answer), malformed, _encoded)
    return (
        Target("client frame", *clients),
        Target("node frame", *nodes),
        Target("backup answer", *backups),
        Target(
            "events",
            each(_EVENTS),
            one(envelope.decode_event_list),
            malformed,
            lambda events: (envelope.encode_event_list(events),),
        ),
        Target(
            "request",
            each(*REQUESTS),
            one(schema.decode_request),
            request,
            lambda operations: (schema.encode_request(operations),),
        ),
        Target(
            "member request",
            each(*MEMBER_REQUESTS),
            one(member_ops.decode_member_request),
            request,
            _member_request,
        ),
        # The client wraps every exception of this decoder (routing.py).
        Target(
            "results",
            tuple((schema.encode_results(r),) for r in _RESULTS),
            one(schema.decode_results),
            (ValueError,),
        ),
        Target("permission", each(*CLIENT_FRAMES), _permission, (Malformed, *request)),
        Target("applied entry", applied, _applied),
        Target(
            "status question",
            each(*QUESTIONS),
            lambda p: status_socket.decode_method([*p]),
            malformed,
        ),
        Target(
            "key question",
            (key, (*key[:7], b"NULL"), (*key[:7], b"PLAIN", b"a", b"b")),
            _key_question,
        ),
    )
