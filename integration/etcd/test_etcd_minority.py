"""Services that a member still offers to etcd clients when the majority is lost for a long time or
permanently.
"""

import os
import signal
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from queue import SimpleQueue
from typing import Any

import grpc
import pytest

from integration.etcd.failover_clients import STATUS_TIMEOUT_S, EtcdChannel
from integration.etcd.services.compared_systems import stub
from integration.support.etcd_tools import done
from integration.support.gateways import GatewayCluster, get_json
from metastore.etcd.protocol.messages import rpc
from metastore.testing.waiting import eventually

KEY = b"k"


def left_alone(ours: GatewayCluster) -> str:
    """Returns the URL of a member without a majority that has the key. Its gateway restarted
    afterwards, so it has received nothing from a leader.
    """
    ours.start_with_gateways()
    survivor, other = ours.others(ours.leader())
    url, gateway = ours.urls[survivor], ours.gateway_pid(survivor)
    with closing(EtcdChannel([url])) as channel:
        channel.put(KEY, b"kept")
    ours.settle()
    ours.kill(ours.leader(), other)
    os.kill(gateway, signal.SIGKILL)
    eventually("another one runs", lambda: ours.gateway_pid(survivor) not in (0, gateway))
    eventually("it serves", lambda: get_json(url, "/version"))
    return url


@pytest.mark.long
def test_a_watch_can_start_without_a_majority_and_receives_events_after_a_majority_returns(
    make_gateways: Callable[..., GatewayCluster],
) -> None:
    ours = make_gateways(3)
    url = left_alone(ours)
    requests: SimpleQueue[Any] = SimpleQueue()
    requests.put(rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=KEY)))
    with grpc.insecure_channel(url.removeprefix("http://")) as channel:
        answers = stub(channel, "Watch")(iter(requests.get, None), timeout=4 * STATUS_TIMEOUT_S)
        first = next(answers)
        assert (first.created, first.canceled, first.cancel_reason) == (True, False, "")
        ours.start(*(node_id for node_id in ours.node_ids if ours.urls[node_id] != url))
        with closing(EtcdChannel([url])) as writer:
            eventually("writes resume", lambda: writer.put_or_none(KEY, b"new"))
        item = next(answers).events[0].kv  # an attempt that timed out may also have been applied
        assert (item.value, item.mod_revision) == (b"new", first.header.revision + 1)
        requests.put(None)


@pytest.mark.long
def test_the_data_can_be_saved_from_a_member_without_a_majority(
    make_gateways: Callable[..., GatewayCluster], tmp_path: Path
) -> None:
    url = left_alone(make_gateways(3))
    to = ("etcdctl", "--endpoints", url)
    saved = tmp_path / "saved.db"
    done(*to, "snapshot", "save", saved)
    assert b"kept" in saved.read_bytes()
    assert "Finished defragmenting" in done(*to, "defrag")
    assert url in done(*to, "endpoint", "hashkv")
