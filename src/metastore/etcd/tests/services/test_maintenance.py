"""The Maintenance service: how the node's status, alarms and checksums appear in etcd's
messages."""

import asyncio
from typing import Any

import pytest

from metastore.etcd.access.authenticator import INVALID_TOKEN
from metastore.etcd.calls import ApiError, Caller, Status
from metastore.etcd.failures import TIMED_OUT
from metastore.etcd.protocol.messages import rpc
from metastore.etcd.services.maintenance import MaintenanceService
from metastore.transport.protocol.auth_ops import Need
from metastore.transport.protocol.detailed_status import DetailedStatus
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.member_ops import MoveLeader, MoveOk
from metastore.transport.protocol.operations import Alarm, AlarmChange, ListAlarms, Unquarantine
from metastore.transport.protocol.results import AlarmsOk, HashOk, Ok, StoreOk
from metastore.transport.tests.protocol.statuses import status_with

CALLER = Caller(token="whose")
GET, ACTIVATE, DEACTIVATE = 0, 1, 2
VALIDATE, ENABLE, CANCEL = 0, 1, 2
NONE, NOSPACE, CORRUPT = 0, int(Alarm.NOSPACE), int(Alarm.CORRUPT)
REPORTED = {
    "node_id": 1,
    "leader_id": 2,
    "term": 7,
    "commit": 30,
    "applied": 29,
    "store": {"revision": 12, "size_bytes": 100, "quota_bytes": 5000},
    "log": {"bytes": 40},
    "configuration": {"voters": [1, 2, 3], "learners": [4]},
    "alarms": [],
}


class FakeNodeClient:
    """Returns the configured replies and records the requests."""

    access = None

    def __init__(self, **reported: Any) -> None:
        self.reported = {**REPORTED, **reported}
        self.alarms: list[int] = []
        self.quarantined: list[tuple[int, int]] = []
        self.hashed: HashOk | ApiError = HashOk(12, 0, -1, 12)
        self.refusal: ApiError | None = None  # for callers who need a permission
        self.node_id = 1
        self.leader_id = self.reported["leader_id"]
        self.changes: list[Any] = []
        self.moves: list[Any] = []
        self.checks: list[Any] = []
        self.hash_questions: list[Any] = []

    def header(self, revision: int = 0, term: int = 0) -> Any:
        return rpc.ResponseHeader(member_id=1, revision=revision, raft_term=term or 6)

    async def status(self) -> DetailedStatus:
        return status_with(**self.reported)

    async def execute(self, caller: Caller, operation: Any) -> Ok:
        assert caller is CALLER
        if type(operation) is ListAlarms:
            return AlarmsOk(12, tuple(self.alarms), tuple(self.quarantined))
        self.changes.append(operation)
        return StoreOk(13)

    current_status = status

    async def execute_on_own_node(self, operation: Any) -> Ok:
        self.hash_questions.append(operation.revision)
        if isinstance(self.hashed, ApiError):
            raise self.hashed
        return self.hashed

    async def execute_unchecked(self, operation: Any, timeout_s: float | None = None) -> Ok:
        self.moves.append(operation)
        return MoveOk(12)

    async def check(self, caller: Caller, need: Need, *, level: ReadLevel) -> None:
        self.checks.append((caller, need, level))
        if self.refusal is not None:
            raise self.refusal


def ask(node_client: FakeNodeClient, name: str, request: Any) -> Any:
    service: Any = MaintenanceService(node_client)  # type: ignore[arg-type]
    return asyncio.run(getattr(service, name)(request, CALLER))


def fault_of(node_client: FakeNodeClient, name: str, request: Any) -> tuple[int, str]:
    with pytest.raises(ApiError) as caught:
        ask(node_client, name, request)
    return int(caught.value.code), caught.value.message


def test_the_status_is_that_of_the_node_not_of_the_gateway() -> None:
    reply = ask(FakeNodeClient(), "status", rpc.StatusRequest())
    assert (reply.leader, reply.raftTerm, reply.raftIndex, reply.raftAppliedIndex) == (2, 7, 30, 29)
    assert (reply.header.raft_term, reply.header.revision) == (7, 12)
    assert (reply.dbSize, reply.dbSizeInUse, reply.dbSizeQuota) == (100, 100, 5000)
    assert (reply.version, reply.storageVersion) == ("3.6.13", "3.6.0")
    assert not reply.isLearner
    assert not reply.errors


def test_an_empty_store_has_a_size_that_etcdctl_can_divide_by() -> None:
    reply = ask(FakeNodeClient(store={"size_bytes": 0}), "status", rpc.StatusRequest())
    assert (reply.dbSize, reply.dbSizeInUse) == (1, 1)


def test_the_status_reports_a_learner_a_missing_leader_and_alarms() -> None:
    alarms = ["NOSPACE", "99"]
    node_client = FakeNodeClient(node_id=4, leader_id=0, alarms=alarms)
    reply = ask(node_client, "status", rpc.StatusRequest())
    assert reply.isLearner
    assert list(reply.errors) == ["etcdserver: no leader", "memberID:4 alarm:NOSPACE "]
    assert node_client.checks == []  # no token is necessary


@pytest.mark.parametrize(
    ("alarm", "shown"), [(NONE, [NOSPACE, CORRUPT]), (CORRUPT, [CORRUPT]), (77, [])]
)
def test_alarms_are_listed_all_or_of_one_kind(alarm: int, shown: list[int]) -> None:
    node_client = FakeNodeClient()
    node_client.alarms = [NOSPACE, CORRUPT]
    reply = ask(node_client, "alarm", rpc.AlarmRequest(action=GET, alarm=alarm))
    assert [(one.memberID, one.alarm) for one in reply.alarms] == [(2, one) for one in shown]
    assert (reply.header.revision, node_client.changes) == (12, [])


@pytest.mark.parametrize(
    ("action", "alarm", "active", "shown", "is_on"),
    [
        (ACTIVATE, CORRUPT, [], [CORRUPT], True),
        (ACTIVATE, CORRUPT, [CORRUPT], [CORRUPT], True),
        (DEACTIVATE, NOSPACE, [NOSPACE], [NOSPACE], False),
        (DEACTIVATE, NOSPACE, [CORRUPT], [], False),
    ],
)
def test_an_alarm_can_be_activated_and_deactivated(
    action: int, alarm: int, active: list[int], shown: list[int], is_on: bool
) -> None:
    node_client = FakeNodeClient()
    node_client.alarms = active
    reply = ask(node_client, "alarm", rpc.AlarmRequest(action=action, alarm=alarm, memberID=3))
    assert [(one.memberID, one.alarm) for one in reply.alarms] == [(3, one) for one in shown]
    assert node_client.changes == [AlarmChange(alarm, is_on)]
    assert reply.header.revision == 13


@pytest.mark.parametrize(
    ("action", "alarm"),
    [(ACTIVATE, NONE), (DEACTIVATE, NONE), (ACTIVATE, 77), (DEACTIVATE, 77), (5, NOSPACE)],
)
def test_an_unknown_alarm_or_action_changes_nothing(action: int, alarm: int) -> None:
    node_client = FakeNodeClient()
    node_client.alarms = [NOSPACE]
    reply = ask(node_client, "alarm", rpc.AlarmRequest(action=action, alarm=alarm))
    assert (list(reply.alarms), node_client.changes, reply.header.revision) == ([], [], 12)


@pytest.mark.parametrize(
    ("alarm", "shown"),
    [(NONE, [(2, NOSPACE), (3, CORRUPT)]), (CORRUPT, [(3, CORRUPT)]), (NOSPACE, [(2, NOSPACE)])],
)
def test_a_quarantined_member_has_the_alarm_corrupt(
    alarm: int, shown: list[tuple[int, int]]
) -> None:
    node_client = FakeNodeClient(quarantined=[3])
    node_client.alarms, node_client.quarantined = [NOSPACE], [(3, 33), (3, 34)]
    reply = ask(node_client, "alarm", rpc.AlarmRequest(action=GET, alarm=alarm))
    assert [(one.memberID, one.alarm) for one in reply.alarms] == shown
    status = ask(node_client, "status", rpc.StatusRequest())
    assert list(status.errors) == ["memberID:3 alarm:CORRUPT "]


def test_disarming_the_alarm_of_a_quarantined_member_removes_only_its_quarantine() -> None:
    node_client = FakeNodeClient()
    node_client.alarms, node_client.quarantined = [CORRUPT], [(3, 33)]
    off = rpc.AlarmRequest(action=DEACTIVATE, alarm=CORRUPT, memberID=3)
    reply = ask(node_client, "alarm", off)
    assert [(one.memberID, one.alarm) for one in reply.alarms] == [(3, CORRUPT)]
    assert (node_client.changes, reply.header.revision) == ([Unquarantine(3)], 13)
    node_client.changes.clear()
    reply = ask(
        node_client, "alarm", rpc.AlarmRequest(action=DEACTIVATE, alarm=CORRUPT, memberID=2)
    )
    assert node_client.changes == [AlarmChange(CORRUPT, False)], (
        "expected the cluster-wide alarm to be cleared"
    )


def test_without_a_leader_alarms_are_listed_for_the_own_node() -> None:
    node_client = FakeNodeClient(leader_id=0)
    node_client.alarms = [NOSPACE]
    reply = ask(node_client, "alarm", rpc.AlarmRequest())
    assert reply.alarms[0].memberID == 1


def test_checksums_have_32_bits_and_are_of_the_own_node() -> None:
    node_client = FakeNodeClient()
    node_client.hashed = HashOk(12, (1 << 40) + 5, 3, 11)
    assert ask(node_client, "hash", rpc.HashRequest()).hash == 5
    reply = ask(node_client, "hash_kv", rpc.HashKVRequest(revision=11))
    assert (reply.hash, reply.compact_revision, reply.hash_revision) == (5, 3, 11)
    assert reply.header.revision == 12
    assert node_client.hash_questions == [0, 11]


@pytest.mark.parametrize(
    ("name", "request_"),
    [
        ("defragment", rpc.DefragmentRequest()),
        ("hash", rpc.HashRequest()),
        ("hash_kv", rpc.HashKVRequest()),
    ],
)
def test_checksums_and_defragment_require_admin_permission(name: str, request_: Any) -> None:
    for code, text, reported in (
        (Status.INVALID_ARGUMENT, Reason.USER_EMPTY.message, (2, "auth: user name is empty")),
        (
            Status.PERMISSION_DENIED,
            Reason.PERMISSION_DENIED.message,
            (2, "auth: permission denied"),
        ),
        (Status.UNAUTHENTICATED, INVALID_TOKEN, (2, "auth: invalid auth token")),
        (Status.UNAVAILABLE, TIMED_OUT, (14, TIMED_OUT)),  # unrelated to permissions
    ):
        node_client = FakeNodeClient()
        node_client.refusal = ApiError(code, text)
        assert fault_of(node_client, name, request_) == reported
        # The node checks this itself, because the data is needed most when there is no majority.
        assert node_client.checks == [(CALLER, Need.ADMIN, ReadLevel.LOCAL)]
        assert node_client.hash_questions == []


@pytest.mark.parametrize(
    ("leader", "target", "fault"),
    [
        (0, 2, (14, "etcdserver: no leader")),
        (2, 3, (9, "etcdserver: not leader")),
        (1, 4, (9, "etcdserver: bad leader transferee")),
        (1, 0, (9, "etcdserver: bad leader transferee")),
    ],
)
def test_only_the_leader_can_transfer_its_leadership_and_only_to_a_voter(
    leader: int, target: int, fault: tuple[int, str]
) -> None:
    node_client = FakeNodeClient(leader_id=leader)
    assert fault_of(node_client, "move_leader", rpc.MoveLeaderRequest(targetID=target)) == fault
    assert node_client.moves == []


def test_a_leadership_transfer_is_requested_unless_the_target_is_the_leader() -> None:
    node_client = FakeNodeClient(leader_id=1)
    assert ask(node_client, "move_leader", rpc.MoveLeaderRequest(targetID=1)).header.revision == 12
    assert node_client.moves == []
    ask(node_client, "move_leader", rpc.MoveLeaderRequest(targetID=3))
    assert node_client.moves == [MoveLeader(3)]


@pytest.mark.parametrize(
    ("action", "version", "fault"),
    [
        (VALIDATE, "x", (3, "etcdserver: wrong downgrade target version format")),
        (VALIDATE, "3", (3, "etcdserver: wrong downgrade target version format")),
        (VALIDATE, "3.04", (3, "etcdserver: wrong downgrade target version format")),
        pytest.param(
            VALIDATE,
            "3." + "1" * 5000,
            (3, "etcdserver: wrong downgrade target version format"),
            id="too many digits for int",
        ),
        (VALIDATE, "3.6", (3, "etcdserver: invalid downgrade target version")),
        (VALIDATE, "3.3.0", (3, "etcdserver: invalid downgrade target version")),
        (ENABLE, "3.5.0", (9, "etcdserver: not capable")),
        (CANCEL, "", (9, "etcdserver: no inflight downgrade job")),
        (7, "3.5.0", (2, "etcdserver: unknown method")),
    ],
)
def test_a_downgrade_is_refused(action: int, version: str, fault: tuple[int, str]) -> None:
    request = rpc.DowngradeRequest(action=action, version=version)
    assert fault_of(FakeNodeClient(), "downgrade", request) == fault
