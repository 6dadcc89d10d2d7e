"""When a node reports to its service manager that it is ready, works and stops."""

from types import SimpleNamespace
from typing import Any

import pytest

from metastore.node.process import WAITING_S, ServiceState


class Manager:
    """A service manager that records the reports."""

    is_there = True

    def __init__(self, watchdog_s: float = 0.0) -> None:
        self.watchdog_s = watchdog_s
        self.reports: list[dict[str, str]] = []

    def notify(self, **variables: str) -> None:
        self.reports.append(variables)


class Node:
    def __init__(self, *, watchdog_s: float = 0.0, has_gateway: bool = False) -> None:
        self.now, self.leader_id, self.is_stopping = 0.0, 0, False
        self.waits_for = ""
        self.manager = Manager(watchdog_s)
        manager: Any = self.manager
        self.service = ServiceState(manager, has_gateway=has_gateway, clock=lambda: self.now)

    def turn(self, seconds: float = 0.0) -> list[dict[str, str]]:
        """Advances the clock and runs one turn. Returns the reports of the node."""
        self.now += seconds
        node: Any = SimpleNamespace(
            core=SimpleNamespace(leader_id=self.leader_id),
            serving=SimpleNamespace(requests=SimpleNamespace(is_stopping=self.is_stopping)),
            waits_for=lambda: self.waits_for,
        )
        self.manager.reports.clear()
        self.service.on_turn(node)
        return self.manager.reports[:]


def test_a_node_reports_that_it_is_ready_as_soon_as_it_has_caught_up() -> None:
    node = Node()
    node.leader_id, node.waits_for = 2, "replication to catch up"
    assert node.turn() == []
    node.waits_for = ""
    assert node.turn() == [{"READY": "1", "STATUS": "Node 2 is the leader."}]
    assert node.turn(1000.0) == []
    node.leader_id = 0
    assert node.turn() == [{"STATUS": "No leader is known."}]


def test_a_node_with_an_etcd_gateway_is_ready_only_when_the_gateway_is_ready() -> None:
    node = Node(has_gateway=True)
    node.leader_id = 1
    assert node.turn() == []
    node.service.on_gateway()
    assert [sorted(report) for report in node.turn()] == [["READY", "STATUS"]]


def test_a_node_that_waits_for_a_leader_requests_more_time_from_the_service_manager() -> None:
    node = Node()
    node.waits_for = "a leader (is a majority of the nodes running?)"
    for _ in range(3):
        assert node.turn(WAITING_S / 2) == []
        (report,) = node.turn(WAITING_S / 2)
        assert float(report["EXTEND_TIMEOUT_USEC"]) > 2e6 * WAITING_S
        assert report["STATUS"].startswith("Waiting for a leader")


@pytest.mark.parametrize(("watchdog_s", "expected"), [(0.0, 0), (30.0, 10)])
def test_a_node_regularly_notifies_the_watchdog_if_there_is_one(
    watchdog_s: float, expected: int
) -> None:
    node = Node(watchdog_s=watchdog_s)
    node.leader_id = 1
    node.turn()
    reports = [report for _ in range(400) for report in node.turn(0.25)]
    assert reports == [{"WATCHDOG": "1"}] * expected


def test_a_stop_is_reported_once() -> None:
    node = Node()
    node.leader_id = 1
    node.turn()
    node.is_stopping = True
    assert node.turn() == [{"STOPPING": "1", "STATUS": "The node is stopping."}]
    assert node.turn(1000.0) == []
