"""The records of several nodes become one history of the cluster."""

from typing import Any

import pytest

from metastore.dashboard.tests.test_periods import FAILED, scenario, state
from metastore.dashboard.time_series import join
from metastore.metrics.time_series import STEP_S, Sample

VOTERS = [1, 2, 3]


def node(uptime_s: float, *states: tuple[float, int, int, list[int]]) -> dict[str, Any]:
    """A cluster state is its age, the term, the leader, and the silent nodes."""
    records = [(uptime_s - age_s, *facts, [], False, VOTERS) for age_s, *facts in states]
    return {"uptime_s": uptime_s, "samples": [], "situations": records}


def periods(*nodes: dict[str, Any]) -> list[tuple[Any, ...]]:
    found = [p for p in join(dict(enumerate(nodes, 1)), 0)["periods"] if p["kind"] != "responding"]
    return [(one["kind"], one["subject"], one["begin_age_s"], one["end_age_s"]) for one in found]


def test_only_the_last_hour_is_returned() -> None:
    old = node(9000, (9000, 1, 1, []), (5000, 2, 2, []))
    assert periods(old) == [("leader", "2", 5000, None)]
    assert len(join({1: old}, 0)["series"]["sync_ms"]) == 720


def test_samples_are_joined_by_their_age_and_a_pause_is_a_gap() -> None:
    leader = node(30, (30, 1, 1, []))
    leader["samples"] = [Sample(at, 7, 10, None, 1, 0, 0) for at in (5, 10, 30)]
    catching_up = node(7) | {"samples": [Sample(6, 900, 5, None, 3, None, 0)]}
    series = join({1: leader, 2: catching_up}, 0)["series"]
    assert series["sync_ms"] == [1, 1, None, None, 3, 3]
    assert series["changes_per_s"][-1] == 7


def reply(aged_states, node_id=0, **values):
    """Returns the reply of a node that has served one request per second whenever it ran."""
    uptime_s = aged_states[0][0]
    states = [one._replace(uptime_s=uptime_s - age_s) for age_s, one in aged_states]
    samples = []
    for at in range(STEP_S, int(uptime_s) + 1, STEP_S):
        last = [one for one in states if one.uptime_s <= at][-1]
        lag = 0 if last.leader_id == node_id != 0 else None
        if not last.is_frozen:
            samples.append(Sample(at, 1, 1, 1, 1, lag, 1)._replace(**values))
    return {"uptime_s": uptime_s, "samples": samples, "situations": states}


def joined(*nodes, **values):
    return join({n: reply(states, n, **values) for n, states in enumerate(nodes, 1) if states}, 0)


def requests_at(ages, *nodes, **values):
    """A value that is only a lower bound is a string, such as "2+"."""
    history = joined(*nodes, **values)
    steps = zip(history["series"]["requests_per_s"], history["is_partial"], strict=True)
    shown = [f"{sum_}+" if is_partial and sum_ is not None else sum_ for sum_, is_partial in steps]
    return [shown[-1 - age // STEP_S] for age in ages]


@pytest.mark.parametrize(
    ("how", "failed", "before", "during"),
    [
        ("kill", (1,), None, "2+"),
        ("kill", (3,), "2+", "2+"),  # it may have been cut off, and have served local reads
        ("kill", (1, 2), None, None),
        ("kill", (2, 3), "1+", None),
        ("freeze", (1,), 3, 2),
        ("freeze", (3,), 3, 2),
        ("freeze", (1, 2), 3, 1),
        ("freeze", (2, 3), 3, 1),
        ("freeze", (1, 2, 3), 3, None),
    ],
)
def test_requests_without_a_member_are_a_lower_bound_and_without_the_leader_a_gap(
    how, failed, before, during
):
    nodes = scenario(how, failed, back=30)
    assert requests_at([FAILED + 20, FAILED - 15, 10], *nodes) == [before, during, 3]


def test_a_lower_bound_of_no_requests_is_a_gap():
    idle = [state(100, 1, 1)]
    assert requests_at([50], idle, idle, requests_per_s=0) == [None]
    assert requests_at([50], idle, idle, idle, requests_per_s=0) == [0]


def led(age_s, learners=()):
    return age_s, state(age_s, 1, 1)[1]._replace(voters=(1,), learners=learners)


def test_a_sum_needs_the_members_of_its_time_including_the_learners():
    leader, restarted = [led(100), led(60, (2,))], [led(30, (2,))]
    assert requests_at([80, 50, 20], leader, restarted) == [1, "1+", 2]


def test_measurements_are_missing_from_a_removed_member_but_not_from_an_added_one():
    leader, added = [led(100, (2,)), led(62), led(40, (3,))], [led(42, (3,))]
    assert joined(leader, [], added)["missing_ages_s"] == {"2": 65}


def test_the_size_is_not_that_of_a_node_that_is_cut_off():
    follower = reply([state(100, 1, 1)], size_bytes=5)
    cut_off = reply([state(100, 1, 0)], size_bytes=900, changes_per_s=None)
    assert join({2: follower, 3: cut_off}, 0)["series"]["size_bytes"][-1] == 5
    assert join({3: cut_off}, 0)["series"]["size_bytes"][-1] is None


def test_the_additional_fields_of_a_later_release_are_ignored() -> None:
    current = node(30, (30, 1, 1, [])) | {"samples": [Sample(30, 7, 10, None, 1, 0, 0)]}
    later = current | {
        name: [(*current[name][0], False, (), "new")] for name in ("samples", "situations")
    }
    assert join({1: later}, 0) == join({1: current}, 0)
