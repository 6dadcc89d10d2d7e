"""The verdict on the health of a cluster contains every problem that an operator must fix."""

from datetime import UTC, datetime
from typing import Any

import pytest

from metastore.client.cluster.cluster_health import Health, judge

NOW = datetime(2026, 1, 2, 3, 4, 5, tzinfo=UTC)
NO_ANSWER = {"error": {"code": "no_answer", "message": "no answer within 0.5 s"}}


def cluster(**changes: Any) -> dict[int, dict[str, Any]]:
    """Returns the status answers of three healthy nodes, of which node 1 leads. `n2={...}` changes
    the answer of node 2."""
    answers = {
        node_id: {
            "node_id": node_id,
            "state": "leader" if node_id == 1 else "follower",
            "term": 4,
            "leader_id": 1,
            "version": "1.2",
            "alive": [1, 2, 3] if node_id == 1 else [1, node_id],
            "silent": [],
            "alarms": [],
            "members": [{"node_id": other, "state": "member"} for other in (1, 2, 3)],
        }
        for node_id in (1, 2, 3)
    }
    for name, change in changes.items():
        node_id = int(name.removeprefix("n"))
        answers[node_id] = change if "error" in change else answers[node_id] | change
    return answers


def test_a_cluster_without_problems_is_healthy() -> None:
    verdict = judge(cluster(), NOW)
    assert (verdict.health, verdict.problems) == (Health.HEALTHY, ())
    assert verdict.summary == "healthy: node 1 leads, all 3 members answer"


def test_an_unqueried_member_is_missing_only_if_the_leader_reports_its_silence() -> None:
    answers = cluster(n1={"silent": [{"node_id": 3, "silent_s": 4.0}]})
    assert judge({1: answers[1]}, NOW).summary.startswith("needs attention: node 3 is missing")
    asked = judge({2: answers[2]}, NOW)
    assert asked.summary == "healthy: node 1 leads; only 1 of 3 members were asked"


def test_a_learner_that_still_names_a_failed_leader_does_not_hide_the_lost_quorum() -> None:
    answers = cluster(n1=NO_ANSWER, n2=NO_ANSWER, n3={"leaderless_s": 6.0})
    assert judge(answers, NOW).health is Health.UNAVAILABLE


def test_the_verdict_needs_only_the_six_basic_status_fields() -> None:
    answer = {"node_id": 1, "state": "leader", "term": 1, "leader_id": 1, "applied": 1, "commit": 1}
    assert judge({1: answer}, NOW).summary == "healthy: node 1 leads, the only member answers"


@pytest.mark.parametrize(
    ("changes", "health", "expected"),
    [
        ({"n3": NO_ANSWER}, Health.DEGRADED, "node 3 does not answer"),
        (
            {"n1": {"commit": 5_000, "applied": 10}},
            Health.DEGRADED,
            "the leader has not applied 4990 entries of its log yet, and requests wait",
        ),
        (
            {"n3": NO_ANSWER, "n1": {"silent": [{"node_id": 3, "silent_s": 90_061.0}]}},
            Health.DEGRADED,
            "node 3 is missing since 2026-01-01 02:03:04 UTC (1 d 1 h)",
        ),
        (
            {"n1": {"silent": [{"node_id": 3, "silent_s": 4.0}]}},
            Health.DEGRADED,
            "the leader does not hear node 3 since 2026-01-02 03:04:01 UTC (4 s)",
        ),
        (
            {"n3": NO_ANSWER, "n1": {"members": [{"node_id": 3, "state": "awaited"}]}},
            Health.DEGRADED,
            "node 3 has not joined yet",
        ),
        (
            {
                "n1": {"founding": [7, 71], "term": 9, "silent": [{"node_id": 2, "silent_s": 4.0}]},
                "n2": {"founding": [8, 81], "state": "leader", "leader_id": 2},
                "n3": {"founding": [8, 0], "leader_id": 2},
            },
            Health.DEGRADED,
            "node 1 belongs to another founding of this cluster than node 2",
        ),
        (
            {"n2": {"state": "leader", "term": 5, "leader_id": 2}},
            Health.DEGRADED,
            "several nodes lead: 1, 2",
        ),
        (
            {f"n{n}": {"alarms": [f"NOSPACE: {n} bytes; delete"]} for n in (1, 2, 3)},
            Health.UNAVAILABLE,
            "NOSPACE: 1 bytes",
        ),
        (
            {"n2": {"alarms": ["the secret file cannot be used; mend it"]}},
            Health.DEGRADED,
            "node 2: the secret file cannot be used",
        ),
        (
            {
                "n1": {"alarms": ["node 3 is fenced: its data differ; replace it"]},
                "n2": {"alarms": ["node 3 is fenced: its data differ; replace it"]},
                "n3": {"alarms": ["FENCED: the data differ; replace it"]},
            },
            Health.DEGRADED,
            "node 3: FENCED: the data differ",
        ),
        (
            {"n2": {"version": "1.3"}},
            Health.DEGRADED,
            "the nodes run different versions: 1.2 (node 1, 3), 1.3 (node 2)",
        ),
        (
            {f"n{n}": {"secrets": [digest]} for n, digest in ((1, "a"), (2, "b"), (3, "a"))},
            Health.DEGRADED,
            "the secret files differ between node 1, 3 and node 2",
        ),
    ],
)
def test_the_verdict_states_the_problem_and_its_severity(
    changes: dict[str, Any], health: Health, expected: str
) -> None:
    verdict = judge(cluster(**changes), NOW)
    assert (verdict.health, verdict.summary) == (health, f"{health.value}: {expected}")
    assert len(verdict.problems) == 1


def test_a_node_id_with_two_processes_is_reported_once() -> None:
    twice = "two processes use the id of node 3, and the other nodes refuse one of them; stop it"
    refused = "node {} refuses this node: old incarnation; see the log of this node"
    answers = cluster(
        n1={"alarms": [twice]},
        n2={"alarms": [twice]},
        n3={"alarms": [refused.format(1), refused.format(2)]},
    )
    (problem,) = judge(answers, NOW).problems
    assert str(problem) == twice
    # Without a second process, the data of the node are an old copy.
    assert len(judge(cluster(n3=answers[3]), NOW).problems) == 2


def test_a_missing_leader_makes_the_cluster_unavailable_and_is_reported_first() -> None:
    alone = {
        "state": "pre-candidate",
        "leader_id": 0,
        "leaderless_s": 65.0,
        "silent": [{"node_id": 1, "silent_s": 66.0}, {"node_id": 2, "silent_s": 66.0}],
        "alarms": ["no leader is known: is a majority running?"],
    }
    verdict = judge(cluster(n1=NO_ANSWER, n2=NO_ANSWER, n3=alone), NOW)
    assert verdict.summary == (
        "unavailable: no node knows a leader since 2026-01-02 03:03:00 UTC (1 min 5 s); "
        "node 1 is missing since 2026-01-02 03:02:59 UTC (1 min 6 s); "
        "node 2 is missing since 2026-01-02 03:02:59 UTC (1 min 6 s)"
    )


def test_the_advice_for_a_missing_node_is_to_start_it() -> None:
    silent = {"silent": [{"node_id": 3, "silent_s": 66.0}]}
    (missing,) = judge(cluster(n1=silent, n3=NO_ANSWER), NOW).problems
    assert missing.advice == (
        "start it, also if its disk is lost; if it stops by itself, follow the advice in the last "
        "line of its log"
    )

    leaderless = silent | {"state": "follower", "leader_id": 0}
    no_leader, _, missing = judge(cluster(n1=leaderless, n2=NO_ANSWER, n3=NO_ANSWER), NOW).problems
    assert no_leader.advice.endswith("disks are lost for good, see `metastore recover`")


def test_a_repeated_query_is_advised_only_for_a_node_that_does_not_answer() -> None:
    refused = {"error": {"code": "not_let_in", "message": "it refused our key"}}
    (problem,) = judge(cluster(n2=refused), NOW).problems
    assert problem.advice == "it refused our key"
    (problem,) = judge(cluster(n2=NO_ANSWER), NOW).problems
    assert "ask again, or with a longer --timeout" in problem.advice


def test_a_silent_node_that_refuses_this_client_runs_and_must_not_be_replaced() -> None:
    refused = {"error": {"code": "not_let_in", "message": "it refused our key"}}
    silent = {"silent": [{"node_id": 2, "silent_s": 4.0}]}
    (problem,) = judge(cluster(n1=silent, n2=refused), NOW).problems
    assert str(problem).startswith("node 2 refuses this client")
    assert problem.advice == "it refused our key"


def test_compatible_founding_ids_are_not_reported_as_a_problem() -> None:
    unsealed = cluster(n1={"founding": [7, 71]}, n2={"founding": [7, 0]}, n3={"founding": []})
    assert judge(unsealed, NOW).health is Health.HEALTHY


def test_a_single_node_without_a_leader_is_reported_as_a_problem_of_that_node() -> None:
    verdict = judge(cluster(n2={"leader_id": 0, "alarms": ["no leader is known: why?"]}), NOW)
    assert verdict.summary == "needs attention: node 2: no leader is known: why?"


def test_if_no_node_answers_the_problem_includes_the_reason_of_a_refusal() -> None:
    refused = {"error": {"code": "not_let_in", "message": "it refused our key"}}
    verdict = judge({1: NO_ANSWER, 2: refused}, NOW)
    assert verdict.summary == "unavailable: no node answers"
    assert str(verdict.problems[0]) == "no node answers; it refused our key"


def test_an_unknown_address_is_not_the_reason_why_no_node_answers() -> None:
    unknown = {"error": {"code": "no_address", "message": "its address is not known"}}
    verdict = judge({1: NO_ANSWER, 2: unknown}, NOW)
    assert str(verdict.problems[0]) == "no node answers; start them, or check the addresses"


def test_a_member_without_an_address_is_reported_with_the_setting_to_change() -> None:
    unknown = {"error": {"code": "no_address", "message": "its address is not known"}}
    (problem,) = judge(cluster(n3=unknown), NOW).problems
    assert str(problem) == (
        "the address of node 3 is not known; add it to the setting `members` of every node"
    )


@pytest.mark.parametrize(
    ("waits_for", "applied", "expected"),
    [
        ("the entries that it lacks", 0, "needs attention: node 3 is catching up, and lacks 5000"),
        ("the entries that it lacks", 4_990, "healthy"),  # it has just started
        ("", 0, "healthy"),  # under load, the answers of the nodes are from different moments
    ],
)
def test_a_node_that_is_far_behind_after_its_start_is_reported(
    waits_for: str, applied: int, expected: str
) -> None:
    answers = cluster(
        n1={"commit": 5_000, "applied": 5_000}, n3={"waits_for": waits_for, "applied": applied}
    )
    assert judge(answers, NOW).summary.startswith(expected)


def test_a_leader_that_applies_its_old_entries_is_not_also_reported_as_catching_up() -> None:
    leader = {"commit": 5_000, "applied": 10, "waits_for": "the entries that it lacks"}
    (problem,) = judge(cluster(n1=leader), NOW).problems
    assert problem.text.startswith("the leader has not applied 4990 entries")


def test_a_joining_member_is_reported_and_its_leader_id_is_ignored() -> None:
    """If the verdict were healthy, a rolling restart would continue and stop the cluster."""
    members = [{"node_id": 1, "state": "member"}, {"node_id": 3, "state": "joining"}]
    leading = {"state": "leader", "term": 2, "leader_id": 1, "members": members}
    joining = {"state": "follower", "term": 2, "leader_id": 1, "members": members}
    verdict = judge({1: leading, 3: joining}, NOW)
    assert verdict.health is Health.DEGRADED
    assert "node 3 does not vote yet" in verdict.summary
    alone = {"state": "follower", "term": 2, "leader_id": 0, "members": members}
    assert judge({1: alone, 3: joining}, NOW).health is Health.UNAVAILABLE
