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
    found = join(dict(enumerate(nodes, 1)), 0)["periods"]
    return [(one["kind"], one["subject"], one["begin_age_s"], one["end_age_s"]) for one in found]


def test_the_other_nodes_show_the_failure_of_a_leader_that_has_restarted() -> None:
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


def test_a_node_that_is_cut_off_does_not_make_the_others_look_silent() -> None:
    leader = node(100, (100, 1, 1, []), (50, 1, 1, [2]))
    cut_off = node(100, (100, 1, 1, []), (50, 1, 0, [1, 3]))
    assert periods(leader, cut_off) == [("leader", "1", 100, None), ("silent", "2", 50, None)]


def test_the_only_record_of_a_time_proves_no_outage_of_the_cluster() -> None:
    cut_off = node(100, (100, 1, 2, []), (80, 1, 0, []), (77, 1, 0, [2, 3]), (50, 1, 2, []))
    # Later, only its own disk hangs.
    cut_off["situations"] += [(60, 1, 2, [], [], True, VOTERS), (70, 1, 2, [], [], False, VOTERS)]
    restarted = node(20, (20, 1, 2, []))
    assert periods(cut_off, node(10, (10, 1, 2, [])), restarted) == [
        ("leader", "2", 100, 80),
        ("alone", "1", 80, 50),
        ("leader", "2", 50, None),
    ]


def test_a_silence_does_not_end_when_the_last_node_loses_its_majority() -> None:
    last = node(100, (100, 1, 1, []), (50, 1, 1, [2]), (40, 1, 0, []), (30, 1, 0, [2, 3]))
    assert periods(last) == [
        ("leader", "1", 100, 40),
        ("silent", "2", 50, None),
        ("alone", "1", 40, None),
    ]


def test_frozen_followers_do_not_hide_that_their_leader_has_stepped_down() -> None:
    leader = node(100, (100, 1, 1, []), (50, 1, 0, [2, 3]), (17, 2, 1, []))
    frozen = node(100, (100, 1, 1, []), (17.5, 1, 0, []), (16, 2, 1, []))
    assert [one for one in periods(leader, frozen, frozen) if one[0] != "silent"] == [
        ("leader", "1", 100, 50),
        ("leaderless", "", 50, 17),
        ("leader", "1", 17, None),
    ]


def test_a_silence_lasts_no_longer_than_the_records_that_show_it() -> None:
    """The nodes 2 and 3 have restarted, and node 1 watches no other node while it follows."""
    survivor = node(300, (300, 1, 1, []), (250, 1, 1, [2]), (202, 2, 3, []), (20, 3, 1, []))
    replies = {1: survivor, 2: node(19, (19, 3, 1, [])), 3: node(10, (10, 3, 1, []))}
    (silence,) = (one for one in join(replies, 0)["periods"] if one["kind"] == "silent")
    assert (silence["end_age_s"], silence["is_end_known"]) == (202, False)
    replies[2] = node(203, (203, 2, 3, []))
    (silence,) = (one for one in join(replies, 0)["periods"] if one["kind"] == "silent")
    assert (silence["end_age_s"], silence["is_end_known"]) == (203, True)


def test_writes_are_stalled_if_the_leader_reports_it_and_not_only_a_follower() -> None:
    leader, follower = node(100, (100, 1, 1, [])), node(100, (100, 1, 1, []))
    follower["situations"].append((10, 1, 1, [], [], True, VOTERS))
    leader["situations"] += [(40, 1, 1, [], [], True, VOTERS), (70, 1, 1, [], [], False, VOTERS)]
    assert periods(leader, follower) == [("leader", "1", 100, None), ("stalled", "", 60, 30)]


def test_only_the_last_hour_is_returned() -> None:
    old = node(9000, (9000, 1, 1, []), (5000, 2, 2, []))
    assert periods(old) == [("leader", "2", 5000, None)]
    assert len(join({1: old}, 0)["series"]["sync_ms"]) == 720


def test_samples_are_joined_by_their_age_and_a_pause_is_a_gap() -> None:
    leader = node(30) | {"samples": [Sample(at, 7, 10, None, 1, 0, 0) for at in (5, 10, 30)]}
    catching_up = node(7) | {"samples": [Sample(6, 900, 5, None, 3, None, 0)]}
    series = join({1: leader, 2: catching_up}, 0)["series"]
    assert series["requests_per_s"] == [10, 10, 10, None, None, 15]
    assert (series["changes_per_s"][-1], series["sync_ms"][-1]) == (7, 3)


def test_the_additional_fields_of_a_later_release_are_ignored() -> None:
    current = node(30, (30, 1, 1, [])) | {"samples": [Sample(30, 7, 10, None, 1, 0, 0)]}
    later = current | {name: [(*current[name][0], "new")] for name in ("samples", "situations")}
    assert join({1: later}, 0) == join({1: current}, 0)
