"""A node warns before it reaches a limit that fills up gradually."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from metastore.health.verdict import judge_node
from metastore.node.runtime import status
from metastore.node.services import watch_service
from metastore.node.tests.sole_node import Bench
from metastore.transport.protocol.auth_ops import RoleAdd
from metastore.transport.protocol.detailed_status import parse_status
from metastore.transport.protocol.envelope import WatchRequest


@pytest.fixture
def bench(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Bench]:
    bench = Bench(tmp_path, *getattr(request, "param", ()))
    yield bench
    bench.loop.end()


def warnings(bench: Bench) -> list[str]:
    board = bench.node.status_board
    board.publish(status.details_of(bench.node))
    findings = judge_node(parse_status(board.answer("status"))).findings
    return [finding.text for finding in findings if finding.rule == "limit_near"]


@pytest.mark.parametrize(
    ("limit", "text"),
    [
        ("WATCHES_MAX", "it has 4 of at most 5 watches"),
        ("WATCHES_PER_CLIENT_MAX", "one of its clients or gateways has 4 of at most 5 watches"),
        ("RANGE_BYTES_MAX", "the keys of its watches take 4 bytes of at most 5 bytes"),
    ],
)
def test_watches_are_reported_at_four_fifths_of_each_limit(
    bench: Bench, monkeypatch: pytest.MonkeyPatch, limit: str, text: str
) -> None:
    monkeypatch.setattr(watch_service, limit, 5)
    for number in range(4):
        assert warnings(bench) == []
        bench.send(WatchRequest(10 + number, b"%d" % number, b"", 0, 0, 100))
    assert warnings(bench) == [f"node 1: {text}"]


@pytest.mark.parametrize("bench", [["--connections-max=1"]], indirect=True)
def test_connections_are_reported(bench: Bench) -> None:
    bench.send(WatchRequest(3, b"k", b"", 0, 0, 100))
    assert warnings(bench) == ["node 1: it has 1 of at most 1 client connections"]


def test_users_roles_and_tokens_are_reported(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(status, "AUTH_BYTES_MAX", 1000)
    assert warnings(bench) == []
    bench.do(RoleAdd("r" * 800))
    (warning,) = warnings(bench)
    assert "users, roles and tokens take" in warning
