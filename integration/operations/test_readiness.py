"""A node is ready only when the cluster does not need the other nodes any more: `READY=1`, and
`metastore ready`.
"""

import subprocess
import sys
import threading
from collections.abc import Callable, Mapping
from pathlib import Path

import msgpack
import pytest
import zmq

from integration.support.node_processes import NodeProcesses
from integration.support.proxies import proxies
from integration.support.service_notifications import notifications
from metastore import RaftStatus
from metastore.testing.waiting import eventually

START_S_MAX = 60.0
NOT_READY_S = 1.5  # more than an election timeout


class ManagedProcesses(NodeProcesses):
    """Nodes that report to a service manager. All of them use the same socket."""

    socket_path = Path()

    def environment(self, node_id: int) -> Mapping[str, str]:
        return {**super().environment(node_id), "NOTIFY_SOCKET": str(self.socket_path)}


def ready(cluster: NodeProcesses, node_id: int) -> subprocess.CompletedProcess[str]:
    options = cluster.command(node_id)[len(cluster.program(node_id)) :]
    command = [sys.executable, "-m", "metastore.cli.main", "--timeout", "2", "ready"]
    return subprocess.run([*command, *options], capture_output=True, text=True)


def test_a_node_that_the_leader_does_not_hear_is_not_ready(tmp_path: Path) -> None:
    """Otherwise, a rolling restart would stop the next node and lose the quorum."""
    cluster = ManagedProcesses(tmp_path, 3)
    to_others = {(3, other): cluster.ports[other]["peer"] for other in (1, 2)}
    with notifications(tmp_path / "notify") as received, proxies(to_others) as from_node_3:
        cluster.socket_path = tmp_path / "unused"
        cluster.peer_port_seen_by = {pair: link.port for pair, link in from_node_3.items()}
        try:
            cluster.start(1, 2, 3)
            eventually("node 3 is ready", lambda: ready(cluster, 3).returncode == 0)
            cluster.kill(3)
            cluster.leader(among=[1, 2])
            with cluster.client() as client:
                client.put("missed", "by node 3")
            for link in from_node_3.values():
                link.cut()
            cluster.socket_path = received.path
            cluster.start(3)
            eventually("node 3 knows the leader", lambda: cluster.status(3).get("leader_id"))
            with pytest.raises(TimeoutError):
                received.next("READY", NOT_READY_S)
            reported = ready(cluster, 3)
            assert (reported.returncode, reported.stderr) == (
                1,
                "metastore: node 3 is waiting for replication to catch up\n",
            )
            for link in from_node_3.values():
                link.heal()
            assert received.next("READY", START_S_MAX) == "1"
            # The status can be FRESH_S old, and the command can start faster than that.
            eventually("the command agrees", lambda: ready(cluster, 3).returncode == 0)
        finally:
            cluster.end()


def test_the_command_reports_a_node_that_does_not_run(
    make_cluster: Callable[..., NodeProcesses],
) -> None:
    reported = ready(make_cluster(1), 1)
    assert (reported.returncode, reported.stdout) == (3, "")
    assert "no reply within 2 s" in reported.stderr


@pytest.mark.parametrize(
    ("answer", "expected"),
    [
        ({"age_s": 12.0}, "node 1: its main loop has not run for 12 s; restart the node"),
        ({"symptoms": {"stalled_s": 9.0}}, "no entry was applied on node 1 for at least 9 s; "),
    ],
    ids=["hangs", "stalled"],
)
def test_a_node_that_has_caught_up_but_cannot_write_is_not_ready(
    answer: dict[str, object], expected: str
) -> None:
    """The command reads only the status, so a socket can replace the node."""
    with zmq.Context() as context, context.socket(zmq.REP) as status:
        port = status.bind_to_random_port("tcp://127.0.0.1")

        def reply() -> None:
            status.recv()
            status.send(msgpack.packb(RaftStatus(1, 4, 2, "follower", 9, 9).as_dict() | answer))

        node = threading.Thread(target=reply)
        node.start()
        options = ["--node-id", "1", "--data-dir", "unused"]
        command = [sys.executable, "-m", "metastore.cli.main", "ready", *options]
        reported = subprocess.run(
            [*command, "--address", f"127.0.0.1:{port - 2}"], capture_output=True, text=True
        )
        node.join()
    assert reported.returncode == 1
    assert reported.stderr.startswith(f"metastore: {expected}")
