"""A cluster with a secret, and the connections that it accepts. All tests share three nodes."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest
import zmq
from node_keys import Keyring, check_logged_once, plaintext_member
from node_processes import NodeProcesses, eventually
from replicas import details, snapshots_received, wait_for_same_hash

from metastore import Client, Unavailable
from metastore.client.connections.client_keys import NO_HANDSHAKE, OTHER_KEY
from metastore.node.access.node_keys import NOT_A_NODE
from metastore.transport.encryption.secret import create_secret_file

REFUSED_S = 1.5  # time limit of a call whose key is refused


@pytest.fixture(scope="module")
def ring(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Keyring]:
    """Yields the keys of three running nodes with a leader."""
    cluster = NodeProcesses(tmp_path_factory.mktemp("keyed"))
    made = Keyring(cluster)
    cluster.start()
    try:
        cluster.leader()
        yield made
    finally:
        cluster.end()


@pytest.fixture
def cluster(ring: Keyring) -> NodeProcesses:
    return ring.cluster


def test_clients_without_the_secret_or_a_token_are_refused_with_the_reason(
    ring: Keyring, cluster: NodeProcesses, tmp_path: Path
) -> None:
    create_secret_file(tmp_path / "other")
    for secret_file, reason in ((None, NO_HANDSHAKE), (tmp_path / "other", OTHER_KEY)):
        client = Client(cluster.endpoints[0], is_pinned=True, secret_file=secret_file)
        with client, pytest.raises(Unavailable, match="not served in time") as refused:
            client.get("k", timeout_s=REFUSED_S)
        assert reason in str(refused.value)
    for reason in ("it does not use a key", "it expects another server key"):
        ring.wait_counted(f"keys.client.{reason}")


def test_only_nodes_with_keys_can_connect_to_the_sockets_between_nodes(
    ring: Keyring, cluster: NodeProcesses
) -> None:
    ring.let_in("peerless", write="")
    with zmq.Context() as context, cluster.client(timeout_s=20) as client:
        dealers = [
            ring.dial(context, socket, key)
            for socket in ("peer", "snapshot")
            for key in (ring.keys("peerless"), None)
        ]
        before = cluster.leader(), cluster.status(1)["term"], client.admin.members()
        with plaintext_member(cluster, 4):
            eventually(
                "each is refused, and so is a node without keys",
                lambda: (
                    all(
                        ring.counter(1, f"keys.{socket}.{reason}")
                        for socket in ("peer", "snapshot")
                        for reason in (
                            NOT_A_NODE,
                            "it does not use a key",
                        )
                    )
                    and all(
                        ring.counter(n, "keys.client.it does not use a key")
                        for n in cluster.others(4)
                    )
                ),
            )
        client.put("after", "strangers")
        assert (cluster.leader(), cluster.status(1)["term"], client.admin.members()) == before
        assert not any(dealer.poll(0, zmq.POLLOUT) for dealer in dealers)
        for dealer in dealers:
            dealer.close(0)
    for socket in ("peer", "snapshot"):
        check_logged_once(cluster, f"{socket} socket", NOT_A_NODE)


def test_a_follower_that_lost_its_disk_can_be_replaced_in_a_cluster_with_keys(
    ring: Keyring, cluster: NodeProcesses
) -> None:
    with cluster.client(timeout_s=20) as operator:
        operator.put("k", "v")
        victim = cluster.others(cluster.leader())[0]
        lost = {m.directory_id for m in operator.admin.members() if m.node_id == victim}
        cluster.kill(victim)
        shutil.rmtree(cluster.data_dir(victim))
        cluster.start(victim)
        eventually(
            "it is a member again",
            lambda: all(
                m.state == "member" and m.directory_id not in lost for m in operator.admin.members()
            ),
        )
        wait_for_same_hash(cluster, operator.put("last", "one").revision)
        eventually("it came by a snapshot", lambda: snapshots_received(cluster, victim))


def test_logs_status_command_lines_and_environments_contain_no_secret_keys(
    ring: Keyring, cluster: NodeProcesses
) -> None:
    secrets = ring.secrets()
    assert len(secrets) > 2
    for node_id in cluster.node_ids:
        seen = cluster.log(node_id) + repr(details(cluster, node_id))
        process = psutil.Process(cluster.pids[node_id])
        seen += repr((process.cmdline(), process.environ()))
        assert not any(secret in seen for secret in secrets)
