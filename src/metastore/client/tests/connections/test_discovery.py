"""The client's information about the cluster, tested without sockets."""

import pytest

from metastore.client.connections.client_keys import OTHER_KEY
from metastore.client.connections.discovery import BACKOFF_S_MAX, REDIRECTS_MAX, Backoff, Discovery
from metastore.transport.protocol.envelope import MemberAddresses

MEMBERS = [
    MemberAddresses(node, f"tcp://n{node}:7002", f"tcp://n{node}:7003") for node in (1, 2, 3)
]


def picture(*, leader_id: int = 1, is_pinned: bool = False) -> Discovery:
    discovery = Discovery(["tcp://alias:7002"], is_pinned)
    discovery.on_welcome("tcp://alias:7002", 5, 1, leader_id, MEMBERS)
    discovery.log.records.clear()
    return discovery


def logged(discovery: Discovery, level: str = "INFO") -> list[str]:
    return [one.getMessage() for one in discovery.log.records if one.levelname == level]


def test_an_endpoint_that_worked_is_preferred_to_the_advertised_address() -> None:
    discovery = picture(leader_id=1)
    assert discovery.leader_endpoint_or_none() == "tcp://alias:7002"
    assert discovery.endpoints() == ("tcp://alias:7002", "tcp://n2:7002", "tcp://n3:7002")


def test_only_the_first_redirect_of_a_burst_is_followed() -> None:
    discovery = picture(leader_id=1)
    discovery.on_redirect("tcp://alias:7002", 2, now=1.0)
    discovery.on_redirect("tcp://alias:7002", 3, now=1.0)
    assert discovery.leader_endpoint_or_none() == "tcp://n2:7002"


def test_a_redirect_loop_between_two_nodes_ends_with_a_pause() -> None:
    discovery = picture(leader_id=2)
    discovery.on_welcome("tcp://n2:7002", 5, 2, 2, MEMBERS)
    discovery.on_welcome("tcp://n3:7002", 5, 3, 2, MEMBERS)
    for turn in range(REDIRECTS_MAX + 1):
        here, there = ("tcp://n2:7002", 3) if turn % 2 == 0 else ("tcp://n3:7002", 2)
        assert discovery.backoff.until == 0.0
        discovery.on_redirect(here, there, now=1.0)
    assert discovery.leader_id == 0
    assert discovery.backoff.until > 1.0


def test_only_a_greeting_from_the_new_leader_itself_replaces_the_current_leader() -> None:
    discovery = picture(leader_id=1)
    discovery.on_welcome("tcp://n2:7002", 5, 2, 3, MEMBERS)
    assert discovery.leader_id == 1
    discovery.on_welcome("tcp://n3:7002", 5, 3, 3, MEMBERS)
    assert discovery.leader_id == 3


def test_an_unreachable_leader_is_dropped_and_contacted_again_after_a_pause() -> None:
    discovery = picture(leader_id=2)
    discovery.on_lost("tcp://n2:7002", "connection refused", now=1.0)
    assert discovery.leader_id == 0
    assert not discovery.may_connect("tcp://n2:7002", now=1.0)
    assert discovery.may_connect("tcp://n2:7002", now=1.0 + BACKOFF_S_MAX)


def test_a_burst_of_failures_extends_the_pause_once_and_pauses_have_a_limit() -> None:
    backoff = Backoff()
    backoff.extend(1.0)
    first = backoff.until
    backoff.extend(1.0)
    assert backoff.until == first
    now = 1.0
    for _ in range(20):
        now = backoff.until
        backoff.extend(now)
    assert backoff.until - now == BACKOFF_S_MAX


def member(node_id: int, place: str) -> MemberAddresses:
    return MemberAddresses(node_id, place, "")


def test_the_outdated_member_list_of_a_follower_does_not_restore_a_removed_member() -> None:
    discovery = picture(leader_id=1)
    now = [member(1, "tcp://n1:7002"), member(3, "tcp://moved:7002")]
    discovery.on_welcome("tcp://alias:7002", 5, 1, 1, now)
    discovery.on_welcome("tcp://n3:7002", 5, 3, 1, MEMBERS)
    assert list(discovery.members.values()) == now
    discovery.on_lost("tcp://alias:7002", "connection refused", now=1.0)
    discovery.on_welcome("tcp://n3:7002", 5, 3, 0, MEMBERS)
    assert list(discovery.members.values()) == MEMBERS  # better than no members


def test_a_follower_can_report_a_new_address_of_the_leader() -> None:
    discovery = picture(leader_id=2)
    now = [member(1, "tcp://n1:7002"), member(2, "tcp://moved:7002")]
    discovery.on_welcome("tcp://alias:7002", 5, 1, 2, now)
    assert discovery.leader_endpoint_or_none() == "tcp://moved:7002"


def test_a_removed_member_is_forgotten_unless_the_user_gave_its_endpoint() -> None:
    discovery = picture(leader_id=2)
    discovery.on_welcome("tcp://n3:7002", 5, 3, 2, MEMBERS)
    discovery.on_lost("tcp://n1:7002", "connection refused", now=1.0)
    assert not discovery.may_connect("tcp://n1:7002", now=1.0)
    left = [member(2, "tcp://outside:7002")]
    discovery.on_welcome("tcp://n2:7002", 5, 2, 2, left)
    # The address at which the leader was reached stays valid, even if the leader advertises another
    # one.
    assert discovery.leader_endpoint_or_none() == "tcp://n2:7002"
    assert discovery.endpoints() == ("tcp://alias:7002", "tcp://outside:7002", "tcp://n2:7002")
    assert discovery.may_connect("tcp://n1:7002", now=1.0)  # its failures are forgotten


def test_an_address_that_answered_stays_in_use_if_another_node_reports_an_old_one() -> None:
    discovery = Discovery(["tcp://n1:7002"], is_pinned=False)
    discovery.on_welcome("tcp://n1:7002", 5, 1, 0, [member(2, "tcp://moved:7002"), *MEMBERS[2:]])
    discovery.on_welcome("tcp://moved:7002", 5, 2, 0, [member(2, "tcp://moved:7002"), *MEMBERS[2:]])
    discovery.on_welcome("tcp://n3:7002", 5, 3, 0, MEMBERS)
    assert "tcp://moved:7002" in discovery.endpoints()


def test_a_reported_refusal_is_not_replaced_by_the_failure_of_an_unreachable_node() -> None:
    discovery = picture()
    discovery.on_lost("tcp://n2:7002", "it refused our key", now=1.0, is_refusal=True)
    discovery.on_lost("tcp://n3:7002", "connection refused", now=1.0)
    assert discovery.reason == "n2: it refused our key"
    discovery.on_lost("tcp://n2:7002", "connection refused", now=2.0)
    assert discovery.reason == "n2: connection refused"


def test_a_refusal_is_no_longer_reported_after_the_node_accepted_the_client() -> None:
    discovery = picture()
    discovery.on_lost("tcp://n2:7002", "it refused our key", now=1.0, is_refusal=True)
    discovery.on_reached("tcp://n2:7002")
    discovery.on_lost("tcp://n3:7002", "connection refused", now=1.0)
    assert discovery.reason == "n3: connection refused"


def test_a_refusal_of_a_removed_member_is_no_longer_reported() -> None:
    discovery = picture()
    discovery.on_lost("tcp://n3:7002", "it refused our key", now=1.0, is_refusal=True)
    discovery.on_welcome("tcp://alias:7002", 5, 1, 1, MEMBERS[:2])
    discovery.on_lost("tcp://n2:7002", "connection refused", now=2.0)
    assert discovery.reason == "n2: connection refused"


def test_short_refusals_cause_no_warning() -> None:
    """A node that finishes a rotation between two attempts refuses the new key, then the old."""
    discovery = picture()
    for now in (0.0, 60.0):
        discovery.on_lost("tcp://n2:7002", "new key", now, is_refusal=True, backs_off=False)
        discovery.on_lost("tcp://n2:7002", "old key", now + 10, is_refusal=True)  # an idle client
        discovery.on_lost("tcp://n2:7002", "no leader", now + 11, is_refusal=True)
        discovery.on_reached("tcp://n2:7002")
    assert logged(discovery, "WARNING") == []


@pytest.mark.parametrize("was_down", [False, True])
def test_a_lasting_refusal_causes_one_warning(was_down: bool) -> None:
    discovery = picture()
    if was_down:
        discovery.on_lost("tcp://n2:7002", "connection refused", now=0.0)
    for now in range(1, 10):
        discovery.on_lost("tcp://n2:7002", "new key", now, is_refusal=True, backs_off=False)
        discovery.on_lost("tcp://n2:7002", "old key", now, is_refusal=True)
    assert logged(discovery, "WARNING") == [
        "node keeps refusing this client: endpoint=n2 reason=old key"
    ]


def test_a_leader_that_stops_answering_is_logged_once_although_followers_still_name_it(
    caplog: pytest.LogCaptureFixture,
) -> None:
    discovery = picture(leader_id=2)
    caplog.set_level("INFO", "metastore.client")
    for _ in range(3):
        discovery.on_unresponsive("tcp://n2:7002", "the node is not responding")
        discovery.on_welcome("tcp://n3:7002", 5, 3, 2, MEMBERS)
    assert logged(discovery) == ["leader not responding: endpoint=n2"]
    discovery.on_welcome("tcp://n2:7002", 5, 2, 2, MEMBERS)  # node 2 continues
    discovery.on_unresponsive("tcp://n2:7002", "the node is not responding")
    assert [text.split(":")[0] for text in logged(discovery)[1:]] == [
        "leader found",
        "leader not responding",
    ]


def test_the_silence_of_a_follower_is_the_reason_only_if_a_leader_is_known() -> None:
    discovery = picture(leader_id=0)
    discovery.on_unresponsive("tcp://n2:7002", "the node is not responding")
    assert "has no leader" in discovery.reason
    discovery.on_welcome("tcp://n3:7002", 5, 3, 3, MEMBERS)
    discovery.on_unresponsive("tcp://n2:7002", "the node is not responding")
    assert discovery.reason == "n2: the node is not responding"


def test_a_failed_leader_that_a_follower_still_names_is_not_logged_as_found(
    caplog: pytest.LogCaptureFixture,
) -> None:
    discovery = picture(leader_id=2)
    discovery.on_lost("tcp://n2:7002", "the connection broke", now=1.0)
    caplog.set_level("INFO", "metastore.client")
    discovery.log.records.clear()
    discovery.on_welcome("tcp://n3:7002", 5, 3, 2, MEMBERS)
    assert logged(discovery) == []
    discovery.on_welcome("tcp://n2:7002", 5, 2, 2, MEMBERS)  # node 2 itself, restarted
    assert logged(discovery) == ["leader found: node=2 endpoint=n2"]


def test_a_node_that_is_down_does_not_hide_that_the_others_have_no_leader() -> None:
    discovery = picture(leader_id=0)
    discovery.on_lost("tcp://n2:7002", "connection refused", now=1.0)
    assert "majority" in discovery.reason
    discovery.on_lost("tcp://alias:7002", "connection refused", now=2.0)
    assert "refused" in discovery.reason


def test_a_single_node_without_a_leader_is_not_said_to_lack_a_majority() -> None:
    discovery = Discovery(["tcp://n1:7002"], False)
    discovery.on_welcome("tcp://n1:7002", 5, 1, 0, MEMBERS[:1])
    assert "loading" in discovery.reason
    assert "majority" not in discovery.reason


@pytest.mark.parametrize("refusal", [OTHER_KEY, "cannot confirm the token"])
def test_only_a_lasting_refusal_of_the_secret_is_final(refusal: str) -> None:
    discovery = Discovery(["tcp://alias:7002"], False)
    discovery.diagnosis.on_disconnected(refusal)
    for now in (0.0, 60.0):
        assert not discovery.is_refused
        discovery.on_lost("tcp://alias:7002", refusal, now, is_refusal=True)
    assert discovery.is_refused == (refusal == OTHER_KEY)
