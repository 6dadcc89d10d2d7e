"""Every operation, action and frame, tried on a real node by each kind of caller.

The owner may write a/, and has a lease and a session. The reader may read a/. The tenant may write
b/. The stranger knows only the cluster's public key. etcd's auth is off. A refusal must come as an
ERROR frame, which shows that the request has not reached the log. A new operation, action or frame
fails this test until it has a rule here.
"""

from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any, NamedTuple, get_args

import pytest
from tenants import RawConnection, add_token

from metastore.testing import LocalCluster
from metastore.transport.encryption.curve_keys import new_keys
from metastore.transport.protocol import envelope, member_ops, schema
from metastore.transport.protocol.auth_ops import AuthAction, Need, as_token, as_user, auth
from metastore.transport.protocol.envelope import ErrorCode, Kind, ReadLevel
from metastore.transport.protocol.schema import Op, Operation, put, range_
from metastore.transport.protocol.validation import INTERNAL_SHAPES, SHAPES

KEY, LEASE, SESSION = b"a/k", 7, 9
NOBODY: set[str] = set()
OWNER = {"owner"}
READERS, WRITERS = OWNER | {"reader"}, OWNER | {"tenant"}
USERS = READERS | WRITERS
CALLERS = ("stranger", "reader", "tenant", "owner")


class Rule(NamedTuple):
    """`request` is an operation or an encoded frame. A header is followed by a read of KEY."""

    request: Any
    allowed: set[str]


OPERATIONS: dict[int, Rule] = {
    Op.PUT: Rule(put(KEY, b"1"), OWNER),
    Op.DELETE_RANGE: Rule(schema.delete_range(KEY), OWNER),
    Op.RANGE: Rule(range_(KEY), READERS),
    Op.FILTERED_RANGE: Rule(schema.filtered_range(range_(KEY)), READERS),
    Op.TXN: Rule(schema.txn([], [range_(KEY)], [put(KEY, b"1")]), OWNER),
    Op.EXTENDED_PUT: Rule((Op.EXTENDED_PUT, KEY, b"1", 0, 0, 60), OWNER),
    Op.ADD: Rule((Op.ADD, KEY, 1, 0), OWNER),
    Op.CLAIM: Rule(schema.claim(b"a/jobs/", b"a/claims/"), OWNER),
    Op.COMPACT: Rule((Op.COMPACT, 1, False), NOBODY),
    Op.LEASE_GRANT: Rule((Op.LEASE_GRANT, 0, 60), WRITERS),
    Op.SHARED_LEASE_GRANT: Rule((Op.SHARED_LEASE_GRANT, 0, 60), WRITERS),
    Op.LEASE_REVOKE: Rule((Op.LEASE_REVOKE, LEASE), OWNER),
    Op.LEASE_KEEP_ALIVE: Rule((Op.LEASE_KEEP_ALIVE, LEASE), OWNER),
    Op.LEASE_TIME_TO_LIVE: Rule((Op.LEASE_TIME_TO_LIVE, LEASE, True), READERS),
    Op.LEASES: Rule((Op.LEASES,), NOBODY),
    Op.HASH: Rule((Op.HASH, 0), NOBODY),
    Op.SESSION: Rule((Op.SESSION, SESSION, 1, 0), OWNER),
    Op.SESSION_OPEN: Rule((Op.SESSION_OPEN, SESSION), OWNER),
    Op.SESSION_CLOSE: Rule((Op.SESSION_CLOSE, SESSION), OWNER),
    Op.ALARMS: Rule((Op.ALARMS,), USERS),
    Op.ALARM_CHANGE: Rule((Op.ALARM_CHANGE, 1, True), NOBODY),
    Op.UNQUARANTINE: Rule((Op.UNQUARANTINE, 1), NOBODY),
    Op.AS: Rule(as_user("root", 1 << 40), NOBODY),
    Op.AS_TOKEN: Rule(as_token("k" * 40), NOBODY),
    member_ops.MEMBERS: Rule(member_ops.members(), USERS),
    member_ops.MEMBER_CHANGE: Rule(member_ops.member_change([(4, 1)]), NOBODY),
    member_ops.MOVE_LEADER: Rule(member_ops.move_leader(), NOBODY),
    member_ops.CHECK_REPLICAS: Rule(member_ops.check_replicas(), NOBODY),
}
ACTIONS: dict[AuthAction, Rule] = {
    AuthAction.ENABLE: Rule((b"s" * 32,), NOBODY),
    AuthAction.DISABLE: Rule((), NOBODY),
    AuthAction.STATUS: Rule((), NOBODY),
    AuthAction.USER_ADD: Rule(("new", b""), NOBODY),
    AuthAction.USER_DELETE: Rule(("owner",), NOBODY),
    AuthAction.USER_CHANGE_PASSWORD: Rule(("owner", b""), NOBODY),
    AuthAction.USER_GRANT: Rule(("owner", "root"), NOBODY),
    AuthAction.USER_REVOKE: Rule(("owner", "owner"), NOBODY),
    AuthAction.USER_GET: Rule(("owner",), OWNER),
    AuthAction.USER_LIST: Rule((), NOBODY),
    AuthAction.ROLE_ADD: Rule(("new",), NOBODY),
    AuthAction.ROLE_DELETE: Rule(("owner",), NOBODY),
    AuthAction.ROLE_GRANT: Rule(("owner", 2, b"\0", b"\0"), NOBODY),
    AuthAction.ROLE_REVOKE: Rule(("owner", b"a/", b"a0"), NOBODY),
    AuthAction.ROLE_GET: Rule(("owner",), OWNER),
    AuthAction.ROLE_LIST: Rule((), NOBODY),
    AuthAction.CREDENTIALS: Rule(("owner",), NOBODY),
    AuthAction.CHECK: Rule((int(Need.READ), KEY, b""), READERS),
    AuthAction.TOKEN_ADD: Rule(("owner", "k" * 40, ()), NOBODY),
    AuthAction.TOKEN_REVOKE: Rule(("owner", 0), NOBODY),
    AuthAction.TOKEN_LIST: Rule((), NOBODY),
    AuthAction.TOKEN_GET: Rule(("k" * 40,), NOBODY),
}
_GET = schema.encode_request([range_(KEY)])
FRAMES: dict[Kind, Rule] = {
    Kind.HELLO: Rule(envelope.Hello(1).encode(), USERS),
    Kind.REQUEST: Rule(envelope.Request(1, 0, _GET).encode(), READERS),
    Kind.WATCH: Rule(envelope.WatchRequest(1, KEY).encode(), READERS),
    Kind.CREDIT: Rule(envelope.Credit(1, 1).encode(), USERS),
    Kind.CANCEL: Rule(envelope.Cancel(1).encode(), USERS),
    Kind.PROGRESS: Rule(envelope.ProgressRequest(1).encode(), USERS),
    Kind.BACKUP: Rule(envelope.BackupRequest(1).encode(), NOBODY),
    Kind.FETCH: Rule(envelope.Fetch(1, 1, 0, 1).encode(), NOBODY),
}
FORWARD = Rule(envelope.Request(1, 0, _GET, may_be_forwarded=True).encode(), READERS)


class Tenants:
    """A node, and the keys of the callers."""

    def __init__(self, cluster: LocalCluster) -> None:
        self.cluster = cluster
        admin = cluster.client()
        self.keys = {
            "stranger": new_keys(),
            "reader": add_token(admin, "reader", read="a/"),
            "tenant": add_token(admin, "tenant", write="b/"),
            "owner": add_token(admin, "owner", write="a/"),
        }

    def connect(self, caller: str) -> RawConnection:
        return RawConnection(self.cluster, self.keys[caller])

    def check(self, allowed: set[str], *operations: Operation) -> None:
        levels = ReadLevel if schema.is_read_only(operations) else [ReadLevel.LINEARIZABLE]
        with ExitStack() as stack:
            connections = {caller: stack.enter_context(self.connect(caller)) for caller in CALLERS}
            created = [(Op.LEASE_GRANT, LEASE, 600), (Op.SESSION_OPEN, SESSION)]
            assert connections["owner"].ask(*created, put(b"a/l", b"", lease=LEASE))[-1][0] == 0
            for caller in set(CALLERS) - allowed:
                replies = {connections[caller].ask(*operations, level=level) for level in levels}
                assert replies == {ErrorCode.PERMISSION_DENIED}, caller
            for caller in allowed:
                codes = {connections[caller].ask(*operations, level=at)[0][0] for at in levels}
                assert codes == {0}, caller


@pytest.fixture(scope="module")
def tenants() -> Iterator[Tenants]:
    with LocalCluster(1, secret=True) as cluster:
        yield Tenants(cluster)


def test_every_operation_action_and_frame_has_a_rule() -> None:
    assert {*OPERATIONS, Op.AUTH} == {*SHAPES, Op.AUTH, *member_ops.MEMBER_OPERATIONS}
    assert set(Op) <= {*OPERATIONS, Op.AUTH, *INTERNAL_SHAPES}
    assert set(ACTIONS) == set(AuthAction)
    assert set(FRAMES) == set(Kind) - {Kind.ERROR}
    frames = {type(envelope.decode_client_frame(rule.request)) for rule in FRAMES.values()}
    assert frames == set(get_args(envelope.ClientFrame))


@pytest.mark.parametrize("code", OPERATIONS)
def test_an_operation_is_allowed_only_by_its_rule(tenants: Tenants, code: int) -> None:
    operation, allowed = OPERATIONS[code]
    is_header = code in (Op.SESSION, Op.AS, Op.AS_TOKEN)
    assert operation[0] == code
    tenants.check(allowed, operation, *([range_(KEY)] if is_header else []))


@pytest.mark.parametrize("action", ACTIONS)
def test_an_action_is_allowed_only_by_its_rule(tenants: Tenants, action: AuthAction) -> None:
    fields, allowed = ACTIONS[action]
    tenants.check(allowed, auth(action, *fields))


@pytest.mark.parametrize("code", set(INTERNAL_SHAPES) - set(SHAPES))
def test_no_token_can_send_an_operation_of_the_leader(tenants: Tenants, code: int) -> None:
    operation = (code, *(kind(1) for kind in INTERNAL_SHAPES[code][1:]))
    for caller in CALLERS:
        with tenants.connect(caller) as connection:
            assert connection.ask(operation) in (ErrorCode.PERMISSION_DENIED, ErrorCode.INVALID)


@pytest.mark.parametrize("rule", [*FRAMES.values(), FORWARD], ids=[*FRAMES, "forward"])
def test_a_frame_is_allowed_only_by_its_rule(tenants: Tenants, rule: Rule) -> None:
    frame, allowed = rule
    for caller in CALLERS:
        with tenants.connect(caller) as connection:
            # Some allowed frames get no reply. The reply to a later read shows that none will come.
            alarms = schema.encode_request([(Op.ALARMS,)])
            connection.send(frame, envelope.Request(2, 0, alarms).encode())
            reply = connection.receive()
        is_denied = isinstance(reply, envelope.Error) and (reply.request_id, reply.code) == (
            1,
            ErrorCode.PERMISSION_DENIED,
        )
        assert not is_denied if caller in allowed else is_denied, (caller, reply)
