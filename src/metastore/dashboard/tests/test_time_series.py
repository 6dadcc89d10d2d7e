"""The records of several nodes become one history of the cluster."""

from typing import Any

from metastore.dashboard.time_series import join
from metastore.metrics.time_series import Sample

VOTERS = [1, 2, 3]


def node(uptime_s: float, *states: tuple[float, int, int, list[int]]) -> dict[str, Any]:
    """A cluster state is its age, the term, the leader, and the silent nodes."""
    records = [(uptime_s - age_s, *facts, [], False, VOTERS) for age_s, *facts in states]
    return {"uptime_s": uptime_s, "samples": [], "situations": records}


def periods(*nodes: dict[str, Any]) -> list[tuple[Any, ...]]:
    found = [p for p in join(dict(enumerate(nodes, 1)), 0)["periods"] if p["kind"] != "responding"]
    return [(one["kind"], one["subject"], one["begin_age_s"], one["end_age_s"]) for one in found]


def test_the_records_of_release_0_2_0_show_the_failure_of_a_leader_that_has_restarted() -> None:
    restarted = node(20, (20, 0, 0, []), (19, 2, 2, []))
    winner = node(
        100, (100, 1, 1, []), (60, 1, 0, [1]), (59, 2, 2, []), (58, 2, 2, [1]), (19, 2, 2, [])
    )
    follower = node(90, (90, 1, 1, []), (59.5, 1, 0, [1]), (58.5, 2, 2, []))
    assert periods(restarted, winner, follower) == [
        ("leader", "1", 100, 59.5),
        ("leaderless", "", 59.5, 59),
        ("silent", "1", 59.5, 19),
        ("leader", "2", 59, None),
    ]


def test_only_the_last_hour_is_returned() -> None:
    old = node(9000, (9000, 1, 1, []), (5000, 2, 2, []))
    assert periods(old) == [("leader", "2", 5000, None)]
    assert len(join({1: old}, 0)["series"]["sync_ms"]) == 720


def test_samples_are_joined_by_their_age_and_a_pause_is_a_gap() -> None:
    leader = node(30) | {"samples": [Sample(at, 7, 10, None, 1, 0, 0) for at in (5, 10, 30)]}
    catching_up = node(7) | {"samples": [Sample(6, 900, 5, None, 3, None, 0)]}
    series = join({1: leader, 2: catching_up}, 0)["series"]
    assert series["requests_per_s"] == [10, 10, None, None, 15, 15]
    assert (series["changes_per_s"][-1], series["sync_ms"][-1]) == (7, 3)


def test_the_additional_fields_of_a_later_release_are_ignored() -> None:
    current = node(30, (30, 1, 1, [])) | {"samples": [Sample(30, 7, 10, None, 1, 0, 0)]}
    later = current | {
        name: [(*current[name][0], False, "new")] for name in ("samples", "situations")
    }
    assert join({1: later}, 0) == join({1: current}, 0)
