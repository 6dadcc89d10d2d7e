"""A period lasts as long as the records show, and a missing record shows nothing."""

import pytest

from metastore.dashboard.periods import failed_leader, periods_of
from metastore.metrics.time_series import ClusterState

VOTERS = (1, 2, 3)
FAILED = 60  # the age of the failure in each scenario


def state(age_s, term, leader_id, silent=(), *, alarms=(), is_stalled=False, is_frozen=False):
    return age_s, ClusterState(0, term, leader_id, silent, alarms, is_stalled, VOTERS, is_frozen)


def periods(kind, *nodes):
    """Returns (subject, begin, end). A time that is only a bound is a string, such as "60?"."""
    return [
        (
            one.condition.subject or "/".join(one.witnesses),
            one.begin_age_s if one.is_begin_known else f"{one.begin_age_s}?",
            one.end_age_s if one.is_end_known or one.end_age_s is None else f"{one.end_age_s}?",
        )
        for one in periods_of({n: states for n, states in enumerate(nodes, 1) if states})
        if one.condition.kind == kind
    ]


def scenario(how, failed, back):
    """Returns the records of three nodes, of which node 1 leads until some of them fail. They are
    back at the age `back`, and a new leader is elected half a second after that is possible."""
    has_majority = len(failed) == 1
    elected = (FAILED if has_majority else back) - 0.5
    term, leader_id = (2, 1) if has_majority and 1 not in failed else (3, 2)
    nodes = []
    for node_id in VOTERS:
        states = [state(100, 2, 1)]
        if node_id in failed and how == "freeze":
            states += [state(FAILED, 2, 0, is_frozen=True), state(back, 2, 1)]
        elif node_id in failed:
            states = [state(back, 2, 0)]
        elif has_majority:
            if leader_id != 1:
                states.append(state(FAILED, 2, 0, (1,)))
            watched = failed if node_id == leader_id else ()
            states.append(state(FAILED if leader_id == 1 else elected, term, leader_id, watched))
        elif node_id == 1:  # it steps down only after a timeout
            states += [state(FAILED, 2, 1, failed), state(FAILED - 1.5, 2, 0, failed)]
        else:
            states.append(state(FAILED, 2, 0, failed))
        nodes.append([*states, state(min(back, elected), term, leader_id)])
    return nodes


@pytest.mark.parametrize("back", [30, 58], ids=["outage", "restart"])
@pytest.mark.parametrize("how", ["kill", "freeze"])
@pytest.mark.parametrize("failed", [(1,), (3,), (1, 2), (1, 3), (2, 3), VOTERS], ids=str)
def test_each_failure_lasts_as_long_as_it_lasted(how, failed, back):
    nodes = scenario(how, failed, back)
    outages, silences = periods("leaderless", *nodes), periods("silent", *nodes)
    if how == "kill" and failed == VOTERS:  # no record is left of the time before
        assert [one[1:] for one in outages] == [(f"{back}?", back - 0.5)]
        assert silences == []
        return
    is_witnessed = how == "kill" and len(failed) == 2
    witness = str(*set(VOTERS) - set(failed)) if is_witnessed else ""
    leads_again = how == "freeze" and 1 in failed  # nobody could replace it
    ends = {(1,): [FAILED - 0.5], (3,): []}.get(failed, [back if leads_again else back - 0.5])
    assert outages == [(witness, FAILED, end) for end in ends]
    assert [one[0] for one in silences] == list(map(str, failed))
    for subject, begin, end in silences:
        # Only the leader watched a follower, and the leader's records are lost.
        is_unwatched = how == "kill" and 1 in failed and subject != "1"
        assert begin == (f"{FAILED}?" if is_unwatched else FAILED)
        assert end in (back, back - 0.5)


def test_an_outage_that_goes_on_has_no_end():
    last = [
        state(100, 1, 1),
        state(50, 1, 1, (2,)),
        state(40, 1, 1, (2, 3)),
        state(38, 1, 0, (2, 3)),
    ]
    assert periods("leaderless", last) == [("1", 40, None)]
    assert periods("silent", last) == [("2", 50, None), ("3", 40, None)]


def test_the_first_of_three_killed_nodes_to_return_shows_only_a_part_of_the_outage():
    first = [state(50, 2, 0, (2, 3)), state(10, 3, 1)]
    late = [state(11, 2, 0), state(10, 3, 1)]
    assert periods("leaderless", first, late, late) == [("1", "50?", 10)]
    assert periods("silent", first, late, late) == [("2", "50?", 10), ("3", "50?", 10)]


def test_a_node_that_is_cut_off_does_not_make_the_others_look_silent():
    leader = [state(100, 1, 1), state(50, 1, 1, (2,))]
    cut_off = [state(100, 1, 1), state(50, 1, 0, (1, 3))]
    assert periods("silent", leader, cut_off) == [("2", 50, None)]
    assert periods("leaderless", leader, cut_off) == []


def test_a_frozen_node_is_no_witness_of_an_outage():
    frozen = [state(100, 1, 2), state(80, 1, 0, is_frozen=True), state(50, 1, 2)]
    assert periods("leaderless", frozen) == []
    assert periods("leader", frozen) == [("2", "100?", "80?"), ("2", "50?", None)]


def test_followers_do_not_hide_that_their_leader_has_stepped_down():
    leader = [state(100, 1, 1), state(50, 1, 0, (2, 3)), state(17, 2, 1)]
    unaware = [state(100, 1, 1), state(17.5, 1, 0), state(16, 2, 1)]
    assert periods("leaderless", leader, unaware, unaware) == [("", 50, 17)]


def test_a_silence_has_no_known_end_if_nobody_watched_the_node():
    """The nodes 2 and 3 have restarted, and node 1 watches no other node while it follows."""
    survivor = [state(300, 1, 1), state(250, 1, 1, (2,)), state(202, 2, 3), state(20, 3, 1)]
    third = [state(10, 3, 1)]
    assert periods("silent", survivor, [state(19, 3, 1)], third) == [("2", 250, "202?")]
    assert periods("silent", survivor, [state(201, 2, 3)], third) == [("2", 250, 201)]
    responding = periods("responding", survivor, [state(19, 3, 1)], third)
    assert [one for one in responding if one[0] == "2"] == [("2", "300?", 250), ("2", "19?", None)]


@pytest.mark.parametrize(("added", "begin"), [(80, 50), (50.1, "50?")], ids=["killed", "absent"])
def test_the_silence_of_a_learner_has_a_known_begin_if_it_responded_before(added, begin):
    later = [state(added, 1, 1), state(50, 1, 1, (4,))]
    leader = [state(100, 1, 1), *((age_s, one._replace(learners=(4,))) for age_s, one in later)]
    assert periods("silent", leader) == [("4", begin, None)]


def test_a_silence_continues_until_a_new_leader_has_noticed_it():
    old = [state(100, 1, 1), state(80, 1, 1, (3,)), state(50, 2, 2)]
    new = [state(100, 1, 1), state(50, 2, 2), state(48, 2, 2, (3,))]
    assert periods("silent", old, new) == [("3", 80, None)]


def test_writes_are_stalled_if_the_leader_reports_it_and_do_not_resume_without_a_leader():
    leader = [state(100, 1, 1), state(60, 1, 1, is_stalled=True), state(30, 1, 1)]
    follower = [state(100, 1, 1), state(90, 1, 1, is_stalled=True)]
    assert periods("stalled", leader, follower) == [("", 60, 30)]
    assert periods("stalled", [*leader[:2], state(30, 1, 0)]) == [("", 60, "30?")]


def test_a_restart_neither_raises_nor_clears_an_alarm():
    restarted = [state(50, 1, 0), state(45, 2, 1, alarms=(1,)), state(10, 2, 1)]
    assert periods("alarm", restarted) == [("NOSPACE", "45?", 10)]


@pytest.mark.parametrize("elected", [49.9, 48], ids=["at once", "after a timeout"])
def test_a_leader_that_is_cut_off_blames_no_follower(elected):
    """It dates the silence of each follower back to that follower's last message."""
    start, healed = state(100, 1, 2), state(38, 2, 1)
    cut_off = [start, state(50.1, 1, 2, (3,)), state(50, 1, 2, (1, 3)), state(48.5, 1, 0, (1, 3))]
    new = [start, state(49.95, 1, 0, (2,)), state(elected, 2, 1, (2,)), healed]
    third = [start, state(50.05, 1, 0), state(elected, 2, 1)]
    assert periods("silent", new, [*cut_off, healed], third) == [("2", 49.95, 38)]


@pytest.mark.parametrize(
    ("later", "expected"),
    [
        ([state(60, 1, 0, (3,)), state(59, 2, 1, (3,))], "3"),
        ([state(60, 2, 1), state(59.5, 2, 1, (3,))], "3"),
        ([state(60, 2, 1), state(15, 2, 1, (3,))], ""),
        ([state(60, 2, 1, (3,)), state(40, 2, 1), state(15, 2, 1, (3,))], ""),
        ([state(60, 2, 1, (3,)), state(40, 2, 1)], ""),
        ([state(60, 2, 2, (3,)), state(40, 3, 1, (3,))], ""),
    ],
    ids=["kill", "shutdown", "transfer", "second kill", "returned", "second leader"],
)
def test_a_leader_has_replaced_a_failed_one_only_if_that_is_silent_ever_since(later, expected):
    states = [state(100, 1, 3), *later]
    assert failed_leader(periods_of({1: states, 2: states})) == expected


@pytest.mark.parametrize(
    ("term", "witnesses", "expected"), [(2, (1,), "3"), (5, (1, 2), "3"), (5, (1,), "")]
)
def test_a_leader_has_no_known_predecessor_if_another_may_have_led_unrecorded(
    term, witnesses, expected
):
    states = [state(100, 1, 3), state(60, 1, 0), state(20, term, 1)]
    leaders = [p for p in periods_of(dict.fromkeys(witnesses, states)) if p.condition.term]
    assert [period.predecessor for period in leaders] == ["", expected]


def test_a_node_is_no_witness_of_its_own_silence():
    frozen = [state(100, 1, 1), state(80, 1, 0, is_frozen=True), state(50, 1, 0, (1, 2))]
    silences = [one for one in periods_of({3: frozen}) if one.condition.kind == "silent"]
    witnesses = {one.condition.subject: one.witnesses for one in silences}
    assert witnesses == {"3": (), "1": ("3",), "2": ("3",)}
