"""The calls that list and change the members: their requests, retries and results."""

from typing import Any

import pytest

from metastore import (
    InvalidRequest,
    Member,
    OutcomeUnknown,
    RequestRefused,
    Unavailable,
)
from metastore.client import members as m
from metastore.client.admin import CHANGE_S_MIN, CHECK_S_MIN
from metastore.client.errors import PermissionDenied, WrongVersion
from metastore.client.tests.fake_node import ARRIVES_S
from metastore.client.tests.scripted_watches import client_of
from metastore.transport.protocol.member_ops import (
    CHANGES_MAX,
    Announcement,
    ChangeMembers,
    CheckReplicas,
    ListMembers,
    MemberInfo,
    MemberUpdate,
    MoveLeader,
    Promote,
    Remove,
)
from metastore.transport.protocol.results import Code

SOCKETS = ("tcp://h4:1", "tcp://h4:2", "tcp://h4:3", "tcp://h4:4")


def changes_of(cluster: Any) -> list[Any]:
    """Returns (changes, is_forced) of every membership change that the cluster applied."""
    return [
        (operation.changes, operation.is_forced)
        for operation in cluster.applied
        if type(operation) is ChangeMembers
    ]


def test_the_member_list_comes_from_the_leader_and_marks_the_leader(make_cluster: Any) -> None:
    cluster = make_cluster(2, leader_id=2)
    leading = MemberInfo(
        2, "voter", "member", "p", "c", "s", "n", 77, 5, "b", "http://b:1,https://b:2", ""
    )
    awaited = MemberInfo(1, "learner", "awaited", "q", "d", "t", "o", 0, 0, "", "", "")
    cluster.infos = [leading, awaited]
    with client_of(cluster[1]) as client:
        assert client.admin.members() == (
            Member(*awaited[:-3], "", (), (), is_leader=False),
            Member(*leading[:-3], "b", ("http://b:1", "https://b:2"), (), is_leader=True),
        )
        assert client.admin.cluster_id == cluster.cluster_id
        cluster[1].requests.clear()
        assert client.admin.members(level="local")[1].is_leader
    assert [level for level, _ in cluster[1].requests] == [2]


def test_every_member_change_is_encoded_as_the_protocol_requires(cluster: Any) -> None:
    with client_of(cluster.leader) as client:
        after = client.admin.member_add(4, "h4:1", role="learner", priority=3)
        client.admin.member_promote(4)
        client.admin.member_remove(4, 5, force=True)
        client.admin.member_update(4, priority=0)
        client.admin.member_update(4, address="h4:1")
        client.admin.member_change([m.remove(1), m.add(4, "h4:1")])
        assert after == client.admin.members()
    assert changes_of(cluster) == [
        ((Announcement(4, "learner", *SOCKETS, 3, ""),), False),
        ((Promote(4),), False),
        (
            (
                Remove(4),
                Remove(5),
            ),
            True,
        ),
        ((MemberUpdate(4, "", "", "", "", 0, ""),), False),
        ((MemberUpdate(4, *SOCKETS, None, ""),), False),
        (
            (
                Remove(1),
                Announcement(4, "voter", *SOCKETS, 0, ""),
            ),
            False,
        ),
    ]
    assert cluster.leader.headers == []  # membership changes use no session


def test_a_member_change_is_repeated_until_it_is_answered(make_cluster: Any) -> None:
    cluster = make_cluster(2, leader_id=1)
    cluster[1].script.extend(["unavailable", "not_leader", "serve_and_hang_up", "outcome_unknown"])
    with client_of(cluster[1]) as client:
        client.admin.member_promote(2)
    assert len(cluster[1].requests) == 5
    assert len(changes_of(cluster)) == 2  # a real leader gives the same reply to both


def test_a_leadership_move_with_a_lost_reply_is_repeated_only_if_it_names_a_node(
    make_cluster: Any,
) -> None:
    cluster = make_cluster(2, leader_id=1)
    cluster[1].script.extend(["hang_up", "serve", "not_leader", "serve_and_hang_up"])
    with client_of(cluster[1]) as client:
        assert client.admin.move_leader(1) == 1
        # A repeated move could transfer the leadership back.
        with pytest.raises(OutcomeUnknown, match=r"disconnected .* the members or the"):
            client.admin.move_leader()
    assert [op for op in cluster.applied if type(op) is MoveLeader] == [
        MoveLeader(1),
        MoveLeader(0),
    ]
    assert cluster[1].headers == []


def test_a_member_change_without_a_reply_has_an_unknown_outcome(cluster: Any) -> None:
    cluster.leader.default_act = "ignore"
    with client_of(cluster.leader) as client:
        with pytest.raises(OutcomeUnknown, match="check the member list"):
            client.admin.member_remove(2, timeout_s=ARRIVES_S)
        with pytest.raises(Unavailable):
            client.admin.members(timeout_s=0.2)


@pytest.mark.parametrize("code", [Code.NOT_FOUND, Code.FAILED_PRECONDITION])
def test_a_refused_member_change_raises_the_message_of_the_leader(cluster: Any, code: Code) -> None:
    cluster.answers[ChangeMembers] = [int(code), "LATER", "metastore: only 1 answers"]
    with client_of(cluster.leader) as client:
        with pytest.raises(RequestRefused, match="only 1 answers") as caught:
            client.admin.member_remove(2)
        assert caught.value.code == code
    assert len(cluster.leader.requests) == 1


def test_calls_without_permission_fail_and_are_not_repeated(cluster: Any) -> None:
    cluster.leader.default_act = "permission_denied"
    with client_of(cluster.leader) as client:
        for call in (
            client.admin.members,
            lambda: client.put("a", "1"),
            lambda: client.admin.move_leader(1),
        ):
            with pytest.raises(PermissionDenied, match="so it says") as caught:
                call()
            assert caught.value.code == 7
    assert len(cluster.leader.requests) == 3


GOOD = (1, "voter", "member", "a", "b", "c", "d", 5, 0, "", "", "")


@pytest.mark.parametrize(
    "answer",
    [
        [0],
        [0, 1, 77, 3],
        [0, 1, 77, 3, None],
        [0, "1", 77, []],
        [0, 1, 77, 3, [GOOD[:-1]]],
        [0, 1, 77, 3, [(*GOOD, 0)]],
        [0, 1, 77, 3, [("1", *GOOD[1:])]],
        [0, 1, 77, 3, [(1, "king", *GOOD[2:])]],
        [0, 1, 77, 3, [(1, "voter", "lost", *GOOD[3:])]],
        [0, 1, 77, 3, [7]],
    ],
)
def test_a_malformed_member_list_is_refused(cluster: Any, answer: Any) -> None:
    cluster.answers[ListMembers] = answer
    with client_of(cluster.leader) as client, pytest.raises(WrongVersion, match="cannot decode"):
        client.admin.members()


def test_a_malformed_reply_to_move_leader_leaves_the_outcome_unknown(cluster: Any) -> None:
    cluster.answers[MoveLeader] = [0, "2"]
    with client_of(cluster.leader) as client, pytest.raises(OutcomeUnknown, match="cannot decode"):
        client.admin.move_leader()


@pytest.mark.parametrize(
    ("make", "words"),
    [
        (lambda: m.remove(0), r"node_id must be an integer, at least 1, not 0"),
        (lambda: m.promote(1 << 64), "node_id must be an integer, at most"),
        (lambda: m.add(4, "h4:1", role="king"), "one of voter, learner, not 'king'"),
        (lambda: m.add(4, "h4:1", priority=1001), "at most 1000, not 1001"),
        (lambda: m.add(4, "http://h4:1"), "must look like HOST or HOST:PORT"),
        (lambda: m.add(4, "*:1"), "not a wildcard"),
        (lambda: m.update(4), "nothing to update"),
        (lambda: m.update(4, address=""), "not a host name"),
        (lambda: m.change_of([], force=False), "got 0"),
        (lambda: m.change_of([m.remove(1)] * (CHANGES_MAX + 1), force=False), "got 17"),
        (lambda: m.move_of(-1), "node_id must be an integer, at least 0"),
        (lambda: m.move_of("2"), "node_id must be an integer, at least"),
        (lambda: m.remove("2"), "node_id must be an integer, at least"),
    ],
)
def test_invalid_member_changes_are_refused_before_sending(make: Any, words: str) -> None:
    with pytest.raises(InvalidRequest, match=words.replace("*", r"\*")):
        make()


@pytest.mark.parametrize("client_s", [2.0, 100.0])
def test_member_changes_and_checks_have_a_longer_time_limit_than_ordinary_calls(
    client_s: float, cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    limits: list[float | None] = []
    cluster.answers[CheckReplicas] = [0, 1, 40, []]
    with client_of(cluster.leader, timeout_s=client_s) as client:
        perform = client._perform

        def noted(operations: Any, timeout_s: float | None, *rest: Any) -> Any:
            limits.append(timeout_s)
            return perform(operations, timeout_s, *rest)

        monkeypatch.setattr(client, "_perform", noted)
        client.admin.member_promote(2)
        client.admin.members()
        client.admin.move_leader(timeout_s=3.0)
        client.admin.check_replicas()
    assert limits == [max(client_s, CHANGE_S_MIN), None, 3.0, max(client_s, CHECK_S_MIN)]
