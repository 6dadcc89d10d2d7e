"""The Cluster service: the member list, changes of members, and the requests that etcd refuses.
Texts and codes are those of a real etcd."""

import asyncio
from collections.abc import Sequence
from typing import Any

import pytest
from msgspec import structs

from metastore.etcd.calls import ApiError, Caller, Status
from metastore.etcd.protocol.messages import rpc
from metastore.etcd.services.cluster import ClusterService
from metastore.transport.protocol.auth_ops import Need
from metastore.transport.protocol.detailed_status import DetailedStatus
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.member_ops import (
    Announcement,
    ListMembers,
    MemberChange,
    MemberInfo,
    MembersOk,
    MemberUpdate,
    Promote,
    Remove,
)
from metastore.transport.protocol.operations import Operation
from metastore.transport.protocol.schema import decode_client_request, encode_request
from metastore.transport.tests.protocol.statuses import status_with

CALLER = Caller(token="admin")
HEADER = rpc.ResponseHeader(cluster_id=77, member_id=1, raft_term=5)


def info(node_id: int, role: str = "voter", state: str = "member", **more: Any) -> MemberInfo:
    places = [f"tcp://h{node_id}:{port}" for port in (1, 2, 3, 4)]
    return MemberInfo(node_id, role, state, *places, 500 + node_id, 0, "", "", "")._replace(**more)


class MembersNodeClient:
    """Replaces NodeClient for the Cluster service. Node 2 is the leader."""

    access = None

    def __init__(self, members: Sequence[MemberInfo]) -> None:
        self.members = {member.node_id: member for member in members}
        self.alive = [member.node_id for member in members if member.state != "awaited"]
        self.refusal: ApiError | None = None  # of the next change
        self.may_admin = True
        self.changes: list[Any] = []
        self.levels: list[ReadLevel] = []
        self.asked_statuses: list[str] = []

    def header(self) -> Any:
        return HEADER

    async def check(self, caller: Caller, need: Need) -> None:
        if not self.may_admin:
            raise ApiError(Status.PERMISSION_DENIED, Reason.PERMISSION_DENIED.message)
        if (caller, need) != (CALLER, Need.ADMIN):
            raise AssertionError("expected a check of CALLER's admin permission")

    async def status(self, timeout_s: float | None = None, address: str = "") -> DetailedStatus:
        self.asked_statuses.append(address)
        return status_with(alive=self.alive)

    async def execute_unchecked(
        self,
        operation: Operation,
        *,
        level: ReadLevel = ReadLevel.LINEARIZABLE,
        timeout_s: float | None = None,
    ) -> MembersOk:
        request = decode_client_request(encode_request((operation,)))[0]
        if isinstance(request, ListMembers):
            self.levels.append(level)
        elif self.refusal is not None:
            raise self.refusal
        else:
            for change in request.changes:
                self._make(change)
        return MembersOk(2, 77, 9, tuple(self.members.values()))

    def _make(self, change: MemberChange) -> None:
        self.changes.append(change)
        kind, (node_id, *fields) = type(change), structs.astuple(change)
        if kind is Announcement:
            role, *places, priority, urls = fields
            added = MemberInfo(node_id, role, "awaited", *places, 0, priority, "", "", "")
            self.members[node_id] = added._replace(peer_urls=urls)
        elif kind is Remove:
            del self.members[node_id]
        elif kind is Promote:
            self.members[node_id] = self.members[node_id]._replace(role="voter")
        elif kind is MemberUpdate:
            self.members[node_id] = self.members[node_id]._replace(
                peer=fields[0], peer_urls=fields[-1]
            )


def answer(node_client: MembersNodeClient, method: str, **fields: Any) -> Any:
    request = getattr(rpc, f"Member{method.capitalize()}Request")(**fields)
    return asyncio.run(getattr(ClusterService(node_client), f"member_{method}")(request, CALLER))


def refusal(node_client: MembersNodeClient, method: str, **fields: Any) -> tuple[int, str]:
    try:
        answer(node_client, method, **fields)
    except ApiError as error:
        return int(error.code), error.message
    raise AssertionError("the call was not refused")


NEW = "http://h9:2380"
EXISTS = (9, "etcdserver: Peer URLs already exists")
NOT_FOUND = (5, "etcdserver: member not found")
BAD_URLS = (3, "etcdserver: given member URLs are invalid")
NOT_READY = (9, "etcdserver: can only promote a learner member which is in sync with leader")
UNHEALTHY = (14, "etcdserver: unhealthy cluster")
NOT_STARTED = (
    2,
    "etcdserver: re-configuration failed due to not enough started members",
)


def three(*more: MemberInfo) -> MembersNodeClient:
    return MembersNodeClient([info(1), info(2), info(3), *more])


def test_members_are_listed_by_id_with_their_names_and_client_urls() -> None:
    named = info(2, name="beta", client_urls="http://h2:2379,https://h2:2380")
    reply = answer(MembersNodeClient([named, info(1)]), "list")
    assert reply == rpc.MemberListResponse(
        header=HEADER,
        members=[
            rpc.Member(ID=1, name="node-1", peerURLs=["http://h1:1"]),
            rpc.Member(
                ID=2,
                name="beta",
                peerURLs=["http://h2:1"],
                clientURLs=["http://h2:2379", "https://h2:2380"],
            ),
        ],
    )


def test_a_member_that_has_not_joined_is_listed_without_name_and_client_urls() -> None:
    # For example a replaced member: its record still contains its last name and URLs.
    awaited = info(4, "learner", "awaited", name="delta", client_urls="http://h4:2379")
    [shown] = answer(MembersNodeClient([awaited]), "list").members
    assert shown == rpc.Member(ID=4, peerURLs=["http://h4:1"], isLearner=True)


def test_joining_voters_are_not_listed_as_learners() -> None:
    node_client = MembersNodeClient([info(1, state="joining"), info(2)])
    assert [member.isLearner for member in answer(node_client, "list").members] == [False, False]


def test_the_member_list_is_linearizable_only_on_request() -> None:
    node_client = three()
    answer(node_client, "list", linearizable=True)
    answer(node_client, "list")
    assert node_client.levels == [ReadLevel.LINEARIZABLE, ReadLevel.LOCAL]


def test_the_addresses_of_a_new_member_are_derived_from_its_peer_url() -> None:
    node_client = three()
    reply = answer(
        node_client, "add", peerURLs=[" http://h9:2380 ", "http://h9:2381"], isLearner=True
    )
    new = rpc.Member(ID=reply.member.ID, peerURLs=[NEW, "http://h9:2381"], isLearner=True)
    assert (reply.header, reply.member, len(reply.members)) == (HEADER, new, 4)
    assert reply.members[3] == new
    places = ("tcp://h9:2380", "tcp://h9:5380", "tcp://h9:8380", "tcp://h9:11380")
    assert node_client.changes == [
        Announcement(reply.member.ID, "learner", *places, 0, f"{NEW},http://h9:2381")
    ]
    assert answer(three(), "add", peerURLs=[NEW]).member.isLearner is False


def test_an_unregistered_member_is_listed_with_the_scheme_of_the_others() -> None:
    node_client = MembersNodeClient(
        [info(1, peer="tcp://h1:1", peer_urls="https://H1:1"), info(2, peer="tcp://h2:1")]
    )
    listed = [list(member.peerURLs) for member in answer(node_client, "list").members]
    assert listed == [["https://H1:1"], ["https://h2:1"]]


@pytest.mark.parametrize(
    "urls",
    [
        [],
        [""],
        ["h9:1"],
        ["tcp://h9:1"],
        ["http://h9"],
        [NEW, "x"],
        ["http://0.0.0.0:1"],
        [NEW] * 30,
    ],
)
def test_invalid_peer_urls_are_refused_before_the_permission_is_checked(urls: list[str]) -> None:
    node_client = three()
    node_client.may_admin = False
    assert refusal(node_client, "add", peerURLs=urls) == BAD_URLS
    assert refusal(three(), "update", ID=1, peerURLs=urls) == BAD_URLS


def test_a_learner_that_has_not_joined_cannot_be_added_again() -> None:
    url = ["http://h4:1"]
    node_client = three(info(4, "learner", "awaited"))
    exists = (9, "etcdserver: member ID already exist")
    assert refusal(node_client, "add", peerURLs=url, isLearner=True) == exists
    assert refusal(node_client, "add", peerURLs=url) == EXISTS
    assert refusal(three(info(4, "learner")), "add", peerURLs=url, isLearner=True) == EXISTS


def test_a_second_learner_is_refused() -> None:
    too_many = (9, "etcdserver: too many learner members in cluster")
    node_client = three(info(4, "learner"))
    assert refusal(node_client, "add", peerURLs=[NEW], isLearner=True) == too_many
    assert answer(node_client, "add", peerURLs=[NEW]).member.ID > 1 << 53


def test_no_member_is_added_while_a_voter_is_unreachable() -> None:
    node_client = three()
    node_client.alive = [1, 2]
    assert refusal(node_client, "add", peerURLs=[NEW]) == UNHEALTHY
    assert refusal(node_client, "add", peerURLs=[NEW], isLearner=True) == UNHEALTHY
    # The leader, which is node 2, reports the reachable nodes.
    assert node_client.asked_statuses == ["tcp://h2:3"] * 2
    away = three(info(4, "learner"))
    away.alive = [1, 2, 3]
    assert answer(away, "add", peerURLs=[NEW])


def test_a_new_voter_is_refused_if_too_few_voters_have_started() -> None:
    two = MembersNodeClient([info(1), info(2, state="awaited")])
    assert refusal(two, "add", peerURLs=[NEW]) == NOT_STARTED
    assert refusal(two, "add", peerURLs=[NEW], isLearner=True) == UNHEALTHY
    # One member can add a second.
    assert answer(MembersNodeClient([info(1)]), "add", peerURLs=[NEW])


def test_a_removal_that_leaves_too_few_started_voters_is_refused() -> None:
    assert refusal(MembersNodeClient([info(1)]), "remove", ID=1) == NOT_STARTED
    alone = MembersNodeClient([info(1), info(2, "learner")])
    assert refusal(alone, "remove", ID=1) == NOT_STARTED
    assert answer(alone, "remove", ID=2)
    waiting = MembersNodeClient([info(1), info(2, state="awaited"), info(3, state="awaited")])
    waiting.members[4] = info(4, "learner")
    assert answer(waiting, "remove", ID=4)
    half = MembersNodeClient([info(1), info(2), info(3, state="awaited")])
    assert refusal(half, "remove", ID=1) == NOT_STARTED
    assert answer(half, "remove", ID=3)


def test_a_learner_is_promoted() -> None:
    node_client = three(info(4, "learner"))
    reply = answer(node_client, "promote", ID=4)
    assert (reply.members[3].isLearner, reply.header) == (False, HEADER)
    assert node_client.changes == [Promote(4)]


def test_only_a_learner_that_has_joined_can_be_promoted() -> None:
    node_client = three(info(4, "learner", "awaited"))
    assert refusal(node_client, "promote", ID=9) == NOT_FOUND
    assert refusal(node_client, "promote", ID=1) == (
        9,
        "etcdserver: can only promote a learner member",
    )
    assert refusal(node_client, "promote", ID=4) == NOT_READY
    few = MembersNodeClient([info(1), info(2, state="awaited"), info(3, state="awaited")])
    few.members[4] = info(4, "learner")
    assert refusal(few, "promote", ID=4) == NOT_STARTED


def test_the_peer_url_of_a_member_can_be_changed() -> None:
    node_client = three()
    reply = answer(node_client, "update", ID=3, peerURLs=[NEW])
    assert (list(reply.members[2].peerURLs), reply.header) == ([NEW], HEADER)
    assert node_client.changes == [MemberUpdate(3, "tcp://h9:2380", "", "", "", None, NEW)]
    assert refusal(node_client, "update", ID=9, peerURLs=[NEW]) == NOT_FOUND
    assert answer(node_client, "update", ID=3, peerURLs=[NEW])  # the same URL again


@pytest.mark.parametrize(
    ("reason", "text", "expected"),
    [
        (
            Reason.NO_SUCH_MEMBER,
            "metastore: there is no such member: 3; see `member list`",
            NOT_FOUND,
        ),
        (Reason.WOULD_LOSE_QUORUM, "reworded", UNHEALTHY),
        (Reason.PEER_IN_USE, "reworded", EXISTS),
        (
            Reason.NOT_POSSIBLE,
            "metastore: tcp://h9:5380 is an address of",
            (9, "metastore: h9:5380 is an address of"),
        ),
        (
            Reason.TOO_MANY_MEMBERS,
            "metastore: a cluster can have at most 64 members; remove one first",
            None,
        ),
        (None, "etcdserver: request timed out", None),
    ],
)
def test_an_error_of_the_leader_is_replaced_by_the_matching_etcd_error_if_there_is_one(
    reason: Reason | None, text: str, expected: tuple[int, str] | None
) -> None:
    node_client, code = three(), Status(reason.failure.code) if reason else Status.UNAVAILABLE
    node_client.refusal = ApiError(code, text, reason)
    assert refusal(node_client, "update", ID=3, peerURLs=[NEW]) == (expected or (code, text))
    assert refusal(node_client, "add", peerURLs=[NEW]) == (expected or (code, text))


def test_a_promotion_that_the_leader_refuses_returns_the_matching_etcd_error() -> None:
    node_client = three(info(4, "learner"))
    node_client.refusal = ApiError(
        Status(9), "metastore: node 4 has not caught up with the log yet; see"
    )
    assert refusal(node_client, "promote", ID=4) == NOT_READY
    node_client.refusal = ApiError(Status(9), "reworded", Reason.WOULD_LOSE_QUORUM)
    assert refusal(node_client, "promote", ID=4) == UNHEALTHY


@pytest.mark.parametrize("method", ["add", "remove", "update", "promote"])
def test_member_changes_require_admin_permission_but_the_list_does_not(method: str) -> None:
    node_client = three(info(4, "learner"))
    node_client.may_admin = False
    fields = {"ID": 4} if method in ("remove", "promote") else {"peerURLs": [NEW]}
    fields |= {"ID": 4} if method == "update" else {}
    assert refusal(node_client, method, **fields) == (7, Reason.PERMISSION_DENIED.message)
    assert not node_client.levels
    assert answer(node_client, "list").members
