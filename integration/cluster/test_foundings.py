"""How nodes without data find their cluster, and that two clusters with data never merge."""

import logging
import shutil
import signal
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import pytest
from click.testing import CliRunner
from node_processes import NodeProcesses, eventually
from replicas import details

from metastore import Client, Node
from metastore.client.command.main import cli
from metastore.node.exit_codes import ExitCode

MakeCluster = Callable[..., NodeProcesses]
QUICK = {"heartbeat_ms": 50, "election_timeout_ms": 500}


def voters(client: Client) -> dict[int, int]:
    """Returns the data directories of the voters, by id."""
    return {m.node_id: m.directory_id for m in client.admin.members() if m.state == "member"}


def test_a_new_cluster_waits_for_its_last_member_and_says_so(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(3)
    cluster.start(1, 2)
    reason = f"a new cluster would need {cluster.endpoint(3)}"
    eventually("node 2 says why", lambda: reason in details(cluster, 2).get("waits_for", ""))
    shown = CliRunner().invoke(cli, ["--endpoints", cluster.endpoint(1), "status"])
    assert "a new cluster begins when all its members run" in shown.output
    assert "node 3 does not answer" in shown.output
    cluster.start(3)
    cluster.leader()


def test_a_node_that_was_started_alone_by_mistake_stops_and_joins_with_an_empty_directory(
    cluster: NodeProcesses,
) -> None:
    with cluster.client(timeout_s=20) as client:
        client.put("acknowledged", "before")
    cluster.kill(1, 2, 3)
    shutil.rmtree(cluster.data_dir(1))
    cluster.founders = [1]
    cluster.start(1)
    cluster.leader([1])
    cluster.signal(1, signal.SIGTERM)
    assert cluster.wait_gone(1) == ExitCode.OK

    cluster.founders = [1, 2, 3]
    cluster.start(2, 3)
    cluster.launch(1)
    assert cluster.wait_gone(1) == ExitCode.IDENTITY
    assert "with an empty data_dir" in cluster.log(1).splitlines()[-1]
    shutil.rmtree(cluster.data_dir(1))
    cluster.start(1)
    cluster.leader()
    with cluster.client(timeout_s=20) as client:
        assert client.get("acknowledged").value == b"before"


def test_the_cluster_numbers_new_nodes_and_no_healthy_join_logs_a_failure(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with ExitStack() as stack:
        first = stack.enter_context(Node(tmp_path / "first"))
        client = stack.enter_context(first.client(timeout_s=30))
        for node_id in range(2, 6):
            node = stack.enter_context(Node(tmp_path / str(node_id), join=[first.endpoint]))
            eventually("the new node votes", lambda n=node_id: n in voters(client))
            assert node.status().node_id == node_id
        warnings = [r.getMessage() for r in caplog.records if r.levelno >= logging.WARNING]
    words = ("founding", "refuse", "failed", "data_dir")
    assert not [text for text in warnings if any(word in text for word in words)]


def test_a_node_with_an_empty_disk_and_another_address_comes_back_by_its_id(tmp_path: Path) -> None:
    with ExitStack() as stack:
        first = stack.enter_context(Node(tmp_path / "1", **QUICK))
        client = stack.enter_context(first.client(timeout_s=30))

        def joining(node_id: int) -> Node:
            return Node(tmp_path / str(node_id), node_id=node_id, join=[first.endpoint], **QUICK)

        stack.enter_context(joining(2))
        with joining(3):
            eventually("all vote", lambda: len(voters(client)) == 3)
        lost = voters(client)[3]
        shutil.rmtree(tmp_path / "3")
        stack.enter_context(joining(3))
        eventually("it votes again", lambda: voters(client).get(3, lost) != lost)


def test_a_node_that_began_alone_reports_its_list_until_it_names_the_others(
    make_cluster: MakeCluster,
) -> None:
    cluster = make_cluster(1)
    cluster.start()
    cluster.join(2)
    alarm = "the setting `members` of node 1 names 1 of the 2 voters"
    eventually("it is reported", lambda: alarm in str(details(cluster, 1).get("alarms")))
    cluster.founders = [1, 2]
    cluster.start(1)
    eventually("it has ended", lambda: details(cluster, 1).get("alarms") == [])
