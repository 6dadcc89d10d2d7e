"""A machine is copied, and two processes use the id of one node."""

import shutil
from collections.abc import Callable

import pytest

from integration.support.node_processes import SOCKETS, NodeProcesses, ask_status
from metastore.health.verdict import evaluate
from metastore.testing.node_process import NodeProcess
from metastore.testing.ports import free_ports
from metastore.testing.waiting import eventually
from metastore.transport.protocol.detailed_status import parse_statuses


@pytest.mark.long
def test_the_status_reports_a_copied_node_until_the_copy_stops(
    make_cluster: Callable[..., NodeProcesses],
) -> None:
    cluster = make_cluster(3)
    cluster.start(1, 2, 3)
    cluster.leader()
    cluster.kill(3)
    copy = cluster.folder / "copy"
    shutil.copytree(cluster.data_dir(3), copy)
    cluster.start(3)
    cluster.leader()

    def problems() -> list[str]:
        answers = {n: ask_status(cluster.address(n, "status"), "status") for n in (1, 2, 3)}
        return [
            found.text
            for found in evaluate(parse_statuses(answers)).findings
            if found.severity != "note"
        ]

    eventually("the cluster is healthy", lambda: not problems())
    address = "127.0.0.1:" + "+".join(map(str, free_ports(len(SOCKETS))))
    command = cluster.command(3, data_dir=copy, listen=address)
    process = NodeProcess(cluster.folder / "copy.log")
    process.start(command, cluster.environment(3))
    try:
        expected = "two processes use the id of node 3"
        eventually("the copy is reported", lambda: any(expected in text for text in problems()))
    finally:
        process.end()
    eventually("it is gone", lambda: not any(expected in text for text in problems()))
