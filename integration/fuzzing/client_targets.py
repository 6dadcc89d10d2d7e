"""Fuzz targets for messages between clients and nodes, for the status socket, for the values of
state machines, and for the requests with which libzmq checks keys.
"""

from collections.abc import Sequence
from functools import partial
from typing import Any

import msgpack

from integration.fuzzing.mutation import Parts
from integration.fuzzing.targets import Target, each, of_one
from metastore.client.cluster import status_client
from metastore.client.machines import machine
from metastore.engines.contract import EntryUnreadable, LogRecord
from metastore.engines.memory.store import empty_state
from metastore.engines.tests.state_machine import read_at_once
from metastore.node.access.admission import operations_to_allow
from metastore.transport import status_socket
from metastore.transport.errors import Malformed
from metastore.transport.protocol import envelope, member_ops, rules, schema
from metastore.transport.protocol.auth_ops import (
    AuthDisable,
    AuthEnable,
    AuthStatus,
    CredentialsGet,
    ListTokens,
    ListUsers,
    PermissionCheck,
    RoleAdd,
    RoleGet,
    RoleGrant,
    RoleRevoke,
    TokenAdd,
    TokenHeader,
    TokenRevoke,
    UserAdd,
    UserChangePassword,
    UserDelete,
    UserGrant,
    UserHeader,
)
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.member_ops import (
    Announcement,
    Enrollment,
    JoinRequest,
    ListMembers,
    MemberInfo,
    MembersOk,
    MemberUpdate,
    MoveLeader,
    Promote,
    Remove,
    Role,
)
from metastore.transport.protocol.operations import (
    Add,
    Cancel,
    Claim,
    Compact,
    Ending,
    Enqueue,
    ExtendedCancel,
    ExtendedEnqueue,
    ExtendedPut,
    Flag,
    Hash,
    Hit,
    LeaderAlarm,
    LeaseCheckpoint,
    LeaseExpire,
    LeaseGrant,
    LeaseKeepAlive,
    LeaseRevoke,
    LeaseTimeToLive,
    ListAlarms,
    ListLeases,
    Operation,
    Requeue,
    SessionClose,
    SessionHeader,
    SessionOpen,
    Settle,
    SharedLeaseGrant,
    TaggedEnqueue,
)
from metastore.transport.protocol.queue_keys import ready_key
from metastore.transport.protocol.results import DeleteOk, GrantOk, PutOk, RangeOk, TxnOk
from metastore.transport.refusals import Refusals
from metastore.transport.zap import ZapHandler

KV = (b"a", b"value", 3, 4, 2, 0)
_MEMBER = (2, "tcp://127.0.0.1:12001", "tcp://127.0.0.1:12002")
_PLACES = ("tcp://a:1", "tcp://a:2", "tcp://a:3", "tcp://a:4")

_TOKEN = "k" * rules.KEY_CHARACTERS
_TOKEN_ADD = TokenAdd("web", _TOKEN, ((2, b"a", b"b"),), ())
_ROOT = (UserHeader("root", 99, 0),)
AUTH_OPERATIONS: tuple[tuple[Operation, ...], ...] = (
    (
        UserAdd("root", b"hash"),
        UserGrant("root", "root"),
        RoleAdd("r"),
        RoleGrant("r", 2, b"a", b"c"),
        AuthEnable(b"s" * rules.SECRET_BYTES),
    ),
    (*_ROOT, ListUsers(), RoleGet("r"), schema.range_(b"a")),
    (*_ROOT, RoleRevoke("r", b"a", b"c"), AuthDisable()),
    (*_ROOT, PermissionCheck(1, b"a", b"\0")),
    (*_ROOT, Hash(0)),
    (SessionHeader(5, 2, 1), UserHeader("", 1, 0), schema.put(b"s", b"1", lease=7)),
    (_TOKEN_ADD, ListTokens(), TokenRevoke("web", 0)),
    (TokenHeader(_TOKEN), SessionHeader(5, 3, 1), schema.put(b"a", b"1")),
    (CredentialsGet("root"), AuthStatus()),
    (UserChangePassword("root", b""), UserDelete("root")),
)
OPERATIONS: tuple[tuple[Operation, ...], ...] = (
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
    (Compact(1, False), Hash(0), ListAlarms()),
    (LeaseGrant(7, 60), LeaseKeepAlive(7)),
    (LeaseTimeToLive(7, True), ListLeases(), LeaseRevoke(7)),
    (SessionOpen(5),),
    (SessionHeader(5, 1, 1), schema.put(b"s", b"1")),
    (SessionClose(5),),
    *AUTH_OPERATIONS,
)
REQUESTS = tuple(map(schema.encode_request, OPERATIONS))
_NOW_MS = 1_800_000_000_000
_MESSAGE_ID = b"00000000000000020000"  # of the first message at revision 2
_RECIPE_OPERATIONS: tuple[Operation, ...] = (
    SharedLeaseGrant(7, 60),
    Enqueue(b"q/", b"body", 0, 0, 0, 0),
    Claim(b"q/", 1, 7, 5),
    Settle(b"q/", ready_key(_MESSAGE_ID, _NOW_MS), 7, 1 << 62, Ending.RETRY, 1_000, b"note"),
    TaggedEnqueue(b"q/", b"body", 0, 0, 0, 0, b"group", b"name", 1_000),
    ExtendedEnqueue(b"q/", b"body", 0, 0, 0, 0, b"group", b"name", 0, 1_000, 2, 1, b"{}"),
    ExtendedCancel(b"q/", b"", b"name", 1),
    Requeue(b"q/", _MESSAGE_ID),
    Cancel(b"q/", _MESSAGE_ID),
    Hit(b"l/", b"a", 1, 1_000, 5, 100, 0),
    Add(b"n", 1, 0),
    ExtendedPut(b"s/", b"1", 0, Flag.SEQUENTIAL, 60),
)
_RECIPE_REQUESTS = tuple(schema.encode_request([one]) for one in _RECIPE_OPERATIONS)
_INTERNAL = (
    schema.encode_internal(3, (LeaseExpire(7, 1), LeaderAlarm(1, True))),
    schema.encode_internal(3, (LeaseCheckpoint(7, 1, 30), Compact(1, False))),
)
# The results of _ANSWERED
_RESULTS = (
    PutOk(4, KV),
    DeleteOk(3, 1, (KV,)),
    RangeOk(3, (KV, KV), False, 2),
    TxnOk(3, True, (PutOk(3, None),)),
    Reason.COMPACTED.failure,
    Reason.REMOVED.detailed("no", 1, 2),
    GrantOk(3, 7, 60),
    MembersOk(2, 9, 1, (MemberInfo(2, "voter", "member", *_PLACES, 5, 0, "", "", ""),)),
)
_PUT = schema.put(b"a", b"1")
_ANSWERED = (
    _PUT,
    schema.delete_range(b"a"),
    schema.range_(b"a"),
    schema.txn([], [_PUT]),
    _PUT,
    _PUT,
    LeaseGrant(7, 60),
    ListMembers(),
)
_CHANGES = (
    Announcement(4, Role.VOTER.value, *_PLACES, 0, "https://h:2380"),
    JoinRequest(4, Role.LEARNER.value, *_PLACES, 1 << 60, "four", "http://h:1", "", 1, None, 0),
    JoinRequest(5, Role.VOTER.value, *_PLACES, 1 << 60, "", "", "", 2, (1 << 63, 0), 9),
    MemberUpdate(4, *_PLACES, None, ""),
)
MEMBER_REQUESTS = tuple(
    schema.encode_request((operation,))
    for operation in (
        ListMembers(),
        MoveLeader(2),
        member_ops.member_change(_CHANGES),
        member_ops.member_change((Promote(4), Remove(5)), is_forced=True),
        member_ops.member_change((Enrollment(0, "voter", "a", "b", "c", "d", 7, 4, 9),)),
    )
)

_WAITED = (envelope.WaitedQueue(b"a/#", None), envelope.WaitedQueue(b"b/#", 3))
CLIENT_FRAMES = (
    envelope.Hello(1).encode(),
    envelope.Hello(2, 12345, other_than=3).encode(),
    *(envelope.Request(3, level % 3, data).encode() for level, data in enumerate(REQUESTS)),
    *(
        envelope.Request(4, envelope.ReadLevel.LINEARIZABLE, data).encode()
        for data in MEMBER_REQUESTS
    ),
    envelope.Request(
        5, envelope.ReadLevel.LINEARIZABLE, REQUESTS[0], may_be_forwarded=True
    ).encode(),
    envelope.WatchRequest(5, b"a", b"b", 1, envelope.ALL_FLAGS, 10).encode(),
    envelope.WaitRequest(5, _WAITED, 8, 1 << 40).encode(),
    envelope.Credit(5, 3).encode(),
    envelope.ProgressRequest(5).encode(),
    envelope.Cancel(5).encode(),
    envelope.Confirm(8).encode(),
    envelope.BackupRequest(6).encode(),
    envelope.Fetch(7, 6, 0, 1000).encode(),
)
_EVENTS = envelope.encode_event_list(((KV, None), ((b"b", b"", 0, 5, 0, 0), KV)))
NODE_FRAMES = (
    envelope.Welcome(1, 9, 1, 2, (_MEMBER, (3, "", ""))).encode(),
    envelope.Results(3, 0, 0, schema.encode_results(_RESULTS[:1])).encode(),
    envelope.Error(3, "not_leader", "node 2 leads", 2).encode(),
    envelope.Confirmation(8, b"f").encode(),
    envelope.ProvisionalResults(3, 0, 0, b"", (envelope.Quorum(1, (b"f", b"g")),)).encode(),
    envelope.Watched(5, 8).encode(),
    envelope.Events(5, 8, _EVENTS, True).encode(),
    envelope.Woken(5, (0, 1)).encode(),
    envelope.Canceled(5, 4, "compacted").encode(),
)
_BACKUPS = (
    envelope.BackupReady(6, 1000, 5, 9, b"\x11" * 32).encode(),
    envelope.Fetched(7, b"piece").encode(),
)
QUESTIONS = tuple(
    msgpack.packb({"method": name}) for name in ("status", "raft_status", "no such thing")
)
_STATUS = msgpack.packb({"node_id": 1, "state": "leader", "peers": {2: [7, 0.5, None]}})
_COMMAND = machine.encode((1, b"id", {"a": [1 << 70, {0.5}], (None,): "\ud800"}), "a command")


def _encoded(frame: envelope.Frame) -> Parts:
    return (frame.encode(),)


def _permission(parts: Parts) -> Any:
    """Checks whether a token may send a decoded frame."""
    frame = envelope.decode_client_frame(b"".join(parts))
    requested = (
        schema.decode_client_request(frame.request) if isinstance(frame, envelope.Request) else ()
    )
    operations = operations_to_allow(frame, requested)
    state = empty_state().state
    state.apply(LogRecord(3, 1, 0, schema.encode_batch([schema.encode_request([_TOKEN_ADD])])))
    refusal = state.authorizer.refusal_or_none(TokenHeader(_TOKEN), operations)
    state.dispose()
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
        read_at_once(state, data)
    keys = list(state.meta_rows())
    state.dispose()
    return keys


def _requests(batch: bytes) -> Sequence[bytes]:
    try:
        return schema.split_time(schema.decode_batch(batch))[0]
    except schema.MalformedRequest:
        return ()


def _is_readable(request: bytes) -> bool:
    try:
        return bool(schema.decode_request(request))
    except schema.MalformedRequest:
        return False


class _Zap(ZapHandler):
    """The handler without its socket and its thread."""

    def __init__(self) -> None:
        self._allow = lambda domain, key: "" if key.startswith("a") else "not you"
        self._refusals = Refusals()

    def asked(self, parts: Parts) -> list[bytes] | None:
        return self._reply_or_none(parts)


def _key_question(parts: Parts) -> Any:
    answer = _Zap().asked(parts)
    if answer is not None and (len(answer) != 8 or answer[4] not in (b"200", b"400", b"500")):
        raise RuntimeError(f"libzmq would not understand {answer!r}")
    return answer


def targets() -> Sequence[Target]:
    batches = tuple((schema.encode_batch(REQUESTS[start:]),) for start in (0, 4, 9))
    recipes = schema.encode_batch(_RECIPE_REQUESTS, _NOW_MS)
    applied = (*batches, *each(recipes, *_INTERNAL), (*batches[0], *batches[1], _INTERNAL[0]))
    one, malformed, request = of_one, (Malformed,), (schema.MalformedRequest,)
    key = (b"\0\1", b"", b"1.0", b"7", b"client", b"127.0.0.1", b"", b"CURVE", b"k" * 32)
    clients = (each(*CLIENT_FRAMES), one(envelope.decode_client_frame), malformed, _encoded)
    nodes = (each(*NODE_FRAMES), one(envelope.decode_node_frame), malformed, _encoded)
    backups = (each(*_BACKUPS), one(envelope.decode_node_or_backup_frame), malformed, _encoded)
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
            each(*REQUESTS, *_RECIPE_REQUESTS),
            one(schema.decode_request),
            request,
            lambda operations: (schema.encode_request(operations),),
        ),
        Target(
            "member request",
            each(*MEMBER_REQUESTS),
            one(schema.decode_client_request),
            request,
            lambda operations: (schema.encode_request(operations),),
        ),
        Target(
            "results",
            each(schema.encode_results(_RESULTS), schema.encode_results(_RESULTS[:1])),
            one(partial(schema.decode_results, _ANSWERED)),
            (schema.MalformedResults,),
        ),
        Target("permission", each(*CLIENT_FRAMES), _permission, (Malformed, *request)),
        Target("applied entry", applied, _applied),
        Target(
            "status question",
            each(*QUESTIONS),
            lambda p: status_socket.decode_method([*p]),
            malformed,
        ),
        Target("status reply", each(_STATUS), one(status_client._decode)),
        Target("request id", each(*NODE_FRAMES), one(envelope.peek_request_id)),
        Target("machine value", each(_COMMAND), one(machine.decode), (ValueError, IndexError)),
        Target(
            "key question",
            (key, (*key[:7], b"NULL"), (*key[:7], b"PLAIN", b"a", b"b")),
            _key_question,
        ),
    )
