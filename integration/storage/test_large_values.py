"""Values near the highest limit for requests pass through every part of a cluster."""

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import grpc
import pytest

from integration.support.gateways import GatewayCluster
from integration.support.node_processes import (
    BOTH_ENGINES,
    DEADLINE_S,
    NodeProcesses,
    wait_for_state,
)
from metastore import Client, InvalidRequest
from metastore.etcd.protocol.messages import rpc
from metastore.testing.waiting import eventually

MIB = 1 << 20
KV = "/etcdserverpb.KV"


def metastore(*arguments: object) -> str:
    """Runs a command, and returns its warnings."""
    command = [sys.executable, "-m", "metastore.cli.main", *map(str, arguments)]
    return subprocess.run(command, capture_output=True, text=True, check=True).stderr


def local_value(cluster: NodeProcesses, node_id: int, key: str) -> bytes | None:
    with Client(cluster.endpoint(node_id), is_pinned=True, timeout_s=DEADLINE_S) as client:
        found = client.get(key, level="local")
    return found and found.value


@pytest.mark.long
@BOTH_ENGINES
def test_large_values_are_written_watched_backed_up_and_sent_to_a_new_member(
    make_gateways: Callable[..., GatewayCluster], tmp_path: Path
) -> None:
    """Only the leader and node 2 accept such values. The others must carry them nevertheless."""
    # On a machine with a free processor, the nodes have the default election timeout.
    slowdown = max(1.0, os.getloadavg()[0] / (os.cpu_count() or 1))
    timeout = ("--election-timeout-ms", str(round(1000 * slowdown)))
    cluster = make_gateways(3, ("--snapshot-bytes", str(16 * MIB), *timeout))
    for node_id in (1, 2):
        cluster.give_gateway(node_id, "--request-bytes-max", str(10 * MIB))
    cluster.start_with_gateways()
    values = [os.urandom(size) for size in (8 * MIB, 8 * MIB, 10 * MIB - 100)]
    unlimited = [("grpc.max_receive_message_length", -1)]
    with (
        cluster.client(timeout_s=DEADLINE_S) as client,
        Client(cluster.endpoint(3), is_pinned=True) as at_third,
        at_third.watch("large", prev_kv=True) as watch,
        grpc.insecure_channel(cluster.urls[2].removeprefix("http://"), unlimited) as second,
        grpc.insecure_channel(cluster.urls[3].removeprefix("http://"), unlimited) as third,
    ):
        cluster.move_leader(client, 1)
        term = cluster.status(1)["term"]
        first_revision = client.put("large", values[0]).revision
        for value in values[1:]:
            request = rpc.PutRequest(key=b"large", value=value, prev_kv=True).SerializeToString()
            second.unary_unary(f"{KV}/Put")(request, DEADLINE_S)
        with pytest.raises(grpc.RpcError, match="larger than max"):
            third.unary_unary(f"{KV}/Put")(request, DEADLINE_S)

        assert [next(watch).item.value for _ in values] == values
        create = rpc.WatchCreateRequest(key=b"large", start_revision=first_revision, prev_kv=True)
        requests = [rpc.WatchRequest(create_request=create).SerializeToString()]
        stream = third.stream_stream("/etcdserverpb.Watch/Watch")(iter(requests), DEADLINE_S)
        events = (event for reply in stream for event in rpc.WatchResponse.FromString(reply).events)
        assert [next(events).kv.value for _ in values] == values

        metastore("--endpoints", cluster.endpoint(3), "backup", tmp_path / "backup")
        eventually(
            "the log is compacted", lambda: "snapshot saved" in cluster.logs(1, of_this_start=True)
        )
        cluster.join(4)
        wait_for_state(client, 4, "member")
        cluster.settle()
        assert local_value(cluster, 4, "large") == values[2]
        assert "snapshot received" in cluster.logs(4, of_this_start=True)
        assert {cluster.status(node_id)["term"] for node_id in cluster.node_ids} == {term}

        cluster.move_leader(client, 3)
        with pytest.raises(InvalidRequest, match="request_bytes_max"):
            client.put("large", values[0])

    cluster.start(3)  # reads its snapshot and its log
    eventually("node 3 has the value", lambda: local_value(cluster, 3, "large") == values[2])
    target = ("--data-dir", tmp_path / "restored", "--node-id", 1, "--engine", cluster.engine)
    assert "request_bytes_max" in metastore("restore", tmp_path / "backup", *target)
