"""A host name that cannot be resolved is reported as such, not as a node that does not answer."""

import socket
import threading
import time
from typing import Any

import pytest
import zmq

from metastore import Client
from metastore.client.cluster.status_client import ask_statuses
from metastore.client.connections.connection import CONNECT_S_MAX
from metastore.client.errors import Unavailable


def test_the_error_names_a_host_that_cannot_be_resolved(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object, **__: object) -> None:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "getaddrinfo", fail)
    with (
        Client("no-such-host.invalid", timeout_s=CONNECT_S_MAX + 2) as client,
        pytest.raises(Unavailable, match=r"no-such-host\.invalid cannot be resolved: Name or"),
    ):
        client.get("a")


def test_an_unresolvable_host_does_not_prevent_the_status_of_other_nodes(
    make_cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The name of a stopped container no longer exists. The other names are resolved slowly."""
    cluster = make_cluster(2)
    looked_up = threading.Event()

    def find(host: str, *_: object, **__: object) -> list[Any]:
        if host == "gone.example":
            looked_up.set()
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        looked_up.wait()
        time.sleep(0.02)
        return [(0, 0, 0, "", ("127.0.0.1", 0))]

    monkeypatch.setattr(socket, "getaddrinfo", find)
    present = [
        node.status_address.replace("127.0.0.1", f"host-{node.node_id}.example")
        for node in cluster.nodes
    ]
    answers = ask_statuses(cluster.context, ["tcp://gone.example:7003", *present], 1.0)
    assert ["error" in answer for answer in answers.values()] == [True, False, False]


def test_the_status_of_a_node_without_a_known_address_names_the_setting() -> None:
    with zmq.Context() as context:
        answers = ask_statuses(context, [""], 5.0)
    assert answers[""]["error"]["code"] == "no_address"
    assert "`members`" in answers[""]["error"]["message"]
