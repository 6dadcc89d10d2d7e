"""A record of a failure is dated back to when the failure began."""

from metastore.metrics.time_series import ClusterState
from metastore.node.monitoring.cluster_states import STATES_MAX, ClusterStates


def add(states, at_s, leader_id, *, silent_s=None, unheard_s=0.0, term=1):
    silent_s = silent_s or {}
    state = ClusterState(at_s, term, leader_id, tuple(silent_s), (), False, (1, 2, 3))
    states.add(state, silent_s, lambda _: unheard_s)


def shown(states):
    return [(one.uptime_s, one.leader_id, one.silent, one.is_frozen) for one in states.records]


def test_a_follower_has_lost_its_leader_since_the_last_message():
    states = ClusterStates(3)
    add(states, 0, 1)
    add(states, 11, 0, unheard_s=1)
    add(states, 15, 0, silent_s={1: 4, 2: 4}, unheard_s=5)
    assert shown(states) == [(0, 1, (), False), (10, 0, (1,), False), (11, 0, (1, 2), False)]


def test_a_leader_dates_a_silence_back_to_a_time_at_which_it_still_led():
    states = ClusterStates(1)
    add(states, 0, 1)
    add(states, 12, 0, unheard_s=12)
    add(states, 14, 0, silent_s={2: 4})
    assert shown(states) == [(0, 1, (), False), (10, 1, (2,), False), (12, 0, (2,), False)]


def test_a_stall_is_recorded_although_a_later_state_was_added_first():
    states = ClusterStates(1)
    add(states, 0, 1)
    add(states, 40, 2, term=2)
    states.add_stall(10, 40)
    assert shown(states) == [(0, 1, (), False), (10, 0, (), True), (40, 2, (), False)]


def test_only_the_latest_changes_are_kept():
    states = ClusterStates(1)
    for at_s in range(4 * STATES_MAX):
        add(states, at_s, 1, term=at_s // 2)
    assert [one.term for one in states.records] == list(range(STATES_MAX, 2 * STATES_MAX))
