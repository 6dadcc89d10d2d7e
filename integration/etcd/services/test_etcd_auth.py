"""Users, roles, tokens and permissions: the same steps give the same responses as with etcd."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from google.protobuf import json_format

from integration.etcd.services.auth_steps import (
    LIAR,
    NOBODY,
    READ,
    WRITE,
    add,
    everything,
    get,
    give,
    grant,
)
from integration.etcd.services.compared_systems import Endpoint, both_systems
from metastore.etcd.protocol.messages import rpc

INVALID_TOKEN = "etcdserver: invalid auth token"
LEASED = 4711
TIMEOUT_CODES = (4, 14)  # DEADLINE_EXCEEDED, and UNAVAILABLE for etcd's own timeout
ATTEMPTS_MAX = 3


def with_users(place: Endpoint) -> None:
    """Creates root; ann, who may read [a, e) and write w; and ben without permissions. Then enables
    authentication.
    """
    ask = place.ask
    for name in ("root", "ann", "ben"):
        ask("UserAdd", add(name, name))
    ask("RoleAdd", rpc.AuthRoleAddRequest(name="some"))
    for request in (
        grant("some", READ, b"a", b"c"),
        grant("some", READ, b"c", b"e"),
        grant("some", WRITE, b"w"),
    ):
        ask("RoleGrantPermission", request)
    ask("UserGrantRole", give("ann", "some"))
    ask("UserGrantRole", give("root", "root"))
    ask("LeaseGrant", rpc.LeaseGrantRequest(ID=LEASED, TTL=600))
    for key, lease in ((b"a", 0), (b"secret", LEASED)):
        ask("Put", rpc.PutRequest(key=key, value=b"1", lease=lease))
    ask("AuthEnable", rpc.AuthEnableRequest())
    for name in ("root", "ann", "ben"):
        ask("Authenticate", rpc.AuthenticateRequest(name=name, password=name))


def watching(key: bytes, range_end: bytes = b"") -> Any:
    create = rpc.WatchCreateRequest(key=key, range_end=range_end)
    return rpc.WatchRequest(create_request=create)


# (method, request)
EVERYBODY: Sequence[tuple[str, Any]] = (
    ("Status", rpc.StatusRequest()),
    ("Alarm", rpc.AlarmRequest()),
    ("Alarm", rpc.AlarmRequest(action=2)),
    ("Alarm", rpc.AlarmRequest(action=1)),
    ("Hash", rpc.HashRequest()),
    ("HashKV", rpc.HashKVRequest()),
    ("HashKV", rpc.HashKVRequest(revision=99)),
    ("Defragment", rpc.DefragmentRequest()),
    ("Snapshot", rpc.SnapshotRequest()),
    ("MoveLeader", rpc.MoveLeaderRequest(targetID=5)),
    ("Downgrade", rpc.DowngradeRequest(version="x")),
    ("Downgrade", rpc.DowngradeRequest(version="3")),
    ("Downgrade", rpc.DowngradeRequest(version="3.4")),
    ("Downgrade", rpc.DowngradeRequest(version="3.3")),
    ("Downgrade", rpc.DowngradeRequest(version="3.5.0")),
    ("Downgrade", rpc.DowngradeRequest(action=2)),
    ("Downgrade", rpc.DowngradeRequest(action=7, version="3.4")),
    ("MemberList", rpc.MemberListRequest()),
    ("MemberRemove", rpc.MemberRemoveRequest(ID=99)),
    ("MemberPromote", rpc.MemberPromoteRequest(ID=99)),
    ("Range", get(b"a", b"e")),
    ("Put", rpc.PutRequest(key=b"w", value=b"1")),
    ("LeaseGrant", rpc.LeaseGrantRequest(ID=5, TTL=600)),
    ("LeaseKeepAlive", rpc.LeaseKeepAliveRequest(ID=5)),
    ("LeaseRevoke", rpc.LeaseRevokeRequest(ID=LEASED)),
    ("LeaseRevoke", rpc.LeaseRevokeRequest(ID=5)),
    ("Put", rpc.PutRequest(key=b"w", lease=LEASED)),
)
WITH_A_NAME: Sequence[tuple[str, Any]] = (
    ("Compact", rpc.CompactionRequest(revision=99)),
    ("LeaseTimeToLive", rpc.LeaseTimeToLiveRequest(ID=LEASED)),
    ("LeaseLeases", rpc.LeaseLeasesRequest()),
    ("Watch", watching(b"a", b"e")),
    ("Watch", watching(b"a", b"f")),
    ("Watch", watching(b"w")),
)
KEYS_OF_A_LEASE = ("LeaseTimeToLive", rpc.LeaseTimeToLiveRequest(ID=LEASED, keys=True))
ALARMS: Sequence[tuple[str, Any]] = (
    ("Alarm", rpc.AlarmRequest(action=1, alarm=2)),
    ("Alarm", rpc.AlarmRequest(alarm=1)),
    ("Alarm", rpc.AlarmRequest(action=2)),
    ("Alarm", rpc.AlarmRequest()),
    ("Alarm", rpc.AlarmRequest(action=2, alarm=2)),
)
# Cases in which MetaStore follows later fixes of etcd, or is stricter than etcd.
EMPTY, DENIED = (3, "etcdserver: user name is empty"), (7, "etcdserver: permission denied")
OURS: Sequence[tuple[str, str, Any, tuple[int, str]]] = (
    (NOBODY, "Alarm", rpc.AlarmRequest(action=1, alarm=2), EMPTY),
    ("ann", "Alarm", rpc.AlarmRequest(action=2, alarm=1), DENIED),
    (NOBODY, "Compact", rpc.CompactionRequest(revision=2), EMPTY),
    (NOBODY, "LeaseLeases", rpc.LeaseLeasesRequest(), EMPTY),
    ("ann", *KEYS_OF_A_LEASE, DENIED),
)
# The errors for methods that etcd 3.5.1 serves to these callers.
_LEASES = ("LeaseGrant", "LeaseKeepAlive", "LeaseRevoke")
_NEED_LOGIN = (*_LEASES, "Alarm", "Status", "MemberList", "MoveLeader", "Downgrade")
_PRIVILEGED = ("Compact", "LeaseLeases", "MoveLeader")
REFUSED = {
    NOBODY: dict.fromkeys(_NEED_LOGIN, EMPTY),
    LIAR: dict.fromkeys(_NEED_LOGIN, (16, INVALID_TOKEN)),
    "ben": dict.fromkeys(_PRIVILEGED, DENIED),
    "ann": dict.fromkeys(_PRIVILEGED, DENIED),
    "root": {},
}
REASONS = {
    NOBODY: "rpc error: code = InvalidArgument desc = etcdserver: user name is empty",
    LIAR: f"rpc error: code = Unauthenticated desc = {INVALID_TOKEN}",
    "ann": "rpc error: code = PermissionDenied desc = etcdserver: permission denied",
}


def plain(answer: Any) -> Any:
    """Removes unavoidable differences from a response. Errors are compared completely."""
    if isinstance(answer, tuple):
        return answer
    answer = json_format.MessageToDict(answer, preserving_proto_field_name=True)
    ids = ("header", "memberID", "watch_id", "version", "hash_revision", "storageVersion")
    numbers = ("hash", "TTL", "members", "blob", "remaining_bytes", "dbSizeQuota", "leader")
    found = {name: value for name, value in answer.items() if name not in ids}
    for name, value in found.items():
        if name in numbers or name.startswith(("raft", "dbSize")):
            found[name] = bool(value)
        elif name == "leases":
            found[name] = sorted(lease["ID"] for lease in value)
        elif name == "alarms":
            found[name] = [alarm["alarm"] for alarm in value]
    return {name: value for name, value in found.items() if name != "dbSizeQuota"}


def ask_etcd(etcd: Endpoint, method: str, request: Any, who: str) -> Any:
    """Repeats a membership change that times out. etcd silently drops one that arrives right after
    its reply to the previous change, and logs "ignoring conf change"."""
    for _ in range(ATTEMPTS_MAX):
        answer = etcd.ask(method, request, who)
        has_timed_out = isinstance(answer, tuple) and answer[0] in TIMEOUT_CODES
        if not (method.startswith("Member") and has_timed_out):
            break
    return answer


def test_users_have_the_same_permissions_as_in_etcd(tmp_path: Path) -> None:
    with both_systems(tmp_path) as (etcd, ours):
        for place in (etcd, ours):
            with_users(place)
        for who in (NOBODY, LIAR, "ben", "ann", "root"):
            questions = [*EVERYBODY] if who in (NOBODY, LIAR) else [*WITH_A_NAME, *EVERYBODY]
            if who == "root":
                questions = [KEYS_OF_A_LEASE, ("Watch", watching(b"a", b"\0")), *questions, *ALARMS]
            for question in questions:
                expected = REFUSED[who].get(question[0]) or plain(ask_etcd(etcd, *question, who))
                assert plain(ours.ask(*question, who)) == expected, (who, question)
            if who == "ann":  # before root revokes the lease
                for name, *question, answer in OURS:
                    assert ours.ask(*question, name) == answer, (name, question)
        for name, reason in REASONS.items():
            reply = ours.ask("Watch", watching(b"a", b"\0"), name)
            assert (reply.watch_id, reply.canceled, reply.cancel_reason) == (-1, True, reason)


def test_requests_about_users_roles_and_tokens_get_the_same_replies_as_from_etcd(
    tmp_path: Path,
) -> None:
    steps, refused_count = everything(), 0
    with both_systems(tmp_path) as systems:
        for who, method, request in steps:
            expected, reply = (system.ask(method, request, who) for system in systems)
            assert reply == expected, (who, method, request)
            refused_count += isinstance(reply, tuple)
    assert len(steps) / 5 < refused_count < len(steps) * 4 / 5


def test_etcd_and_metastore_accept_the_jwts_of_each_other(tmp_path: Path) -> None:
    key = rsa.generate_private_key(65537, 2048)
    form = serialization.PrivateFormat.TraditionalOpenSSL
    pem = key.private_bytes(serialization.Encoding.PEM, form, serialization.NoEncryption())
    (tmp_path / "key").write_bytes(pem)
    spec = f"jwt,priv-key={tmp_path}/key,sign-method=RS256,ttl=10m"
    with both_systems(tmp_path, auth_token=spec) as (etcd, ours):
        for system in (etcd, ours):
            with_users(system)
        etcd.tokens, ours.tokens = ours.tokens, etcd.tokens
        for system in (etcd, ours):
            assert system.ask("Range", get(b"secret"), "root").count == 1
            assert system.ask("Range", get(b"secret"), "ann") == DENIED
