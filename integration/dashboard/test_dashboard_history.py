"""The history that real nodes record agrees with what happened to them."""

import time

import pytest
import zmq

from metastore.base import clock
from metastore.client.cluster.status_client import ask_statuses
from metastore.dashboard.time_series import join
from metastore.testing import LocalCluster

SETTINGS = {"sync": "never", "heartbeat_ms": 100, "election_timeout_ms": 1000}
DOWN_S = 7
SLACK_S = 1.5


def periods_since(cluster, begin_s):
    """Returns the periods that have lasted beyond `begin_s`, with times instead of ages."""
    addresses = {n: cluster.address(n, "status") for n in cluster.node_ids}
    replies = ask_statuses(zmq.Context.instance(), addresses.values(), 20, None, "time_series")
    now_s = clock.now()
    periods = join({n: replies[at] for n, at in addresses.items()}, now_s)["periods"]
    for one in periods:
        one |= {"begin_s": now_s - one["begin_age_s"], "end_s": now_s - (one["end_age_s"] or 0)}
    return [one for one in periods if one["end_s"] > begin_s]


@pytest.mark.long
@pytest.mark.parametrize("how", ["kill", "freeze"])
@pytest.mark.parametrize("roles", ["L", "F", "LF", "FG", "LFG"])  # the leader and its followers
def test_the_periods_begin_and_end_with_the_failure(how, roles):
    with LocalCluster(3, settings=SETTINGS) as cluster:
        leader = cluster.leader()
        by_role = dict(zip("LFG", (leader, *cluster.others(leader)), strict=True))
        failed = [by_role[role] for role in roles]
        cluster.wait_for("records", lambda: cluster.status(leader)["uptime_s"] > DOWN_S)
        failed_s = clock.now()
        (cluster.kill if how == "kill" else cluster.pause)(*failed)
        time.sleep(DOWN_S)
        returning_s = clock.now()
        (cluster.start if how == "kill" else cluster.resume)(*failed)
        cluster.settle()
        settled_s = clock.now()

        def ended_failures():
            found = periods_since(cluster, failed_s + DOWN_S / 2)
            found = [one for one in found if one["kind"] in ("leaderless", "silent")]
            return all(one["is_end_known"] for one in found) and found

        failures = cluster.wait_for("the records of the end", ended_failures)
    lasting = [one for one in failures if one["begin_s"] < returning_s]
    if (how, roles) == ("kill", "LFG"):
        assert lasting == []
        assert not failures[0]["is_begin_known"]
        return
    expected = {("silent", str(n)) for n in failed} | ({("leaderless", "")} if roles[1:] else set())
    assert {(one["kind"], one["subject"]) for one in lasting} == expected
    for one in lasting:
        assert one["begin_s"] == pytest.approx(failed_s, abs=SLACK_S)
        assert returning_s - SLACK_S < one["end_s"] < settled_s + SLACK_S
