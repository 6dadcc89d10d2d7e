"""If nodes use keys, an attacker who captures the network traffic cannot read keys or values.

A control run without keys shows that the same search finds them. Skipped with a reason if packets
cannot be captured.
"""

import secrets
from collections.abc import Callable
from pathlib import Path

import pytest

from integration.support.hardware import capture
from integration.support.node_keys import Keyring
from integration.support.node_processes import SOCKETS, NodeProcesses
from integration.support.replicas import wait_for_same_hash
from metastore import Client, prefix_range
from metastore.testing.waiting import eventually

OPTIONS = ("--snapshot-entries", "100", "--snapshot-trailing-entries", "10")
PIECE = 12  # characters; packet borders may split a marker

pytestmark = [
    pytest.mark.skipif(bool(capture.why_not()), reason=capture.why_not() or "it can be done"),
]


@pytest.mark.parametrize(("engine", "has_keys"), [("memory", True), ("memory", False)])
def test_captured_network_traffic_contains_stored_data_only_without_encryption(
    make_cluster: Callable[..., NodeProcesses], tmp_path: Path, has_keys: bool
) -> None:
    cluster = make_cluster(1, OPTIONS)
    ring = Keyring(cluster) if has_keys else None
    cluster.give_ports(2)
    ports = {port: name for node in cluster.ports.values() for name, port in node.items()}
    key, value = (secrets.token_hex(24) for _ in range(2))
    with capture.Capture(tmp_path, list(ports)) as packet_capture:
        cluster.start(1)
        with Client(cluster.endpoints[:1], timeout_s=20, **cluster.client_options) as client:
            use(client, key, value)
            join(cluster, client, 2)
            # Node 2 received the earlier data in a snapshot. This write reaches it as an entry.
            wait_for_same_hash(cluster, client.put(key, value).revision)
        with cluster.client() as client:
            assert set(client.admin.status()) == {1, 2}
        assert cluster.settle()[2]["counters"]["snapshots.received"]
        seen = packet_capture.stop()

    for name in SOCKETS:
        assert any(data for port, data in seen.items() if ports[port] == name), f"no {name} traffic"
    reported = {
        ports[port] for port, data in seen.items() if reveals(data, key) or reveals(data, value)
    }
    if ring is None:
        assert reported == set(SOCKETS) - {"status"}, "the capture must reveal unencrypted data"
    else:
        assert not reported
        assert not any(reveals(data, secret) for data in seen.values() for secret in ring.secrets())


def use(client: Client, key: str, value: str) -> None:
    """Performs all kinds of requests: writes, reads, a watch and a transaction. The number of
    writes causes a snapshot.
    """
    with client.watch(key, prefix=True) as watch:
        client.put(key, value)  # a single node is always up to date
        event = watch.get(timeout_s=20)
        assert event is not None
        assert event.item.value == value.encode()
    for number in range(120):
        client.put(f"{key}/{number}", value)
    kv = client.get(key)
    assert kv is not None
    assert len(client.range(*prefix_range(key.encode())).items) == 121
    client.admin.status()


def join(cluster: NodeProcesses, client: Client, node_id: int) -> None:
    cluster.join(node_id)
    eventually(
        f"node {node_id} belongs to them",
        lambda: {m.node_id: m.state for m in client.admin.members()}.get(node_id) == "member",
    )


def reveals(data: bytes, marker: str) -> bool:
    """Returns whether the data contains a significant part of the marker."""
    pieces = (marker[at : at + PIECE] for at in range(0, len(marker) - PIECE + 1, PIECE))
    return any(piece.encode() in data for piece in pieces)
