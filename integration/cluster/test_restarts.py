"""Repeatedly kills nodes and restarts them immediately with the same id (H3).

CI does this only a few times. METASTORE_RESTARTS sets the number, which is 200 for a release.
"""

import os
import signal
from collections.abc import Callable

import pytest

from integration.support.node_processes import NodeProcesses
from integration.support.replicas import paused

RESTARTS = int(os.environ.get("METASTORE_RESTARTS", "8"))
# Several times the start time of a process on a busy machine. A node can then start an election
# only if its connections do not recover.
PATIENT = ("--election-timeout-ms", "3000", "--heartbeat-ms", "50")
CAMPAIGN = "became pre-candidate"  # logged only at the level debug

pytestmark = pytest.mark.timeout(400 + 10 * RESTARTS)


@pytest.mark.long
def test_traffic_resumes_within_an_election_timeout_after_every_restart(
    make_cluster: Callable[..., NodeProcesses],
) -> None:
    cluster = make_cluster(3, (*PATIENT, "--log-level", "debug"))
    cluster.start()
    leader = cluster.leader()
    assert CAMPAIGN in cluster.logs(leader, of_this_start=True)
    term = cluster.status(leader)["term"]
    followers = cluster.others(leader)
    with cluster.client(timeout_s=20) as client:
        for number in range(RESTARTS):
            node_id = followers[number % 2]
            cluster.signal(signal.SIGKILL, node_id)
            cluster.wait_until_gone(node_id)
            # A start begins a new log. The first log can contain the first election.
            assert number < 2 or CAMPAIGN not in cluster.logs(node_id, of_this_start=True)
            cluster.start(node_id)
            # The leader receives its messages: without the other follower, the leader needs this
            # node to commit ...
            other = followers[1 - number % 2]
            with paused(cluster, other):
                client.put("heard", str(number))
            # ... and the node receives the leader's messages.
            cluster.settle()
    # No node was without a leader for an election timeout.
    assert cluster.leader() == leader
    assert cluster.status(leader)["term"] == term
    for node_id in followers:
        assert CAMPAIGN not in cluster.logs(node_id, of_this_start=True)
