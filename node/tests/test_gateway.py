"""The process of the etcd gateway. The node restarts it after a failure, and ends it when the node
stops."""

import errno
import os
import sys
import threading
from pathlib import Path
from typing import Any

import pytest

from metastore.node import etcd_gateway as supervised
from metastore.node.etcd_gateway import GatewayProcess
from metastore.testing.waiting import eventually

pytestmark = pytest.mark.extended  # starts processes

UNTIL_STDIN_ENDS = "import sys; sys.stdin.read(); open(sys.argv[1], 'a').write('ended ')"


class Lines:
    def __init__(self) -> None:
        self.lines: list[tuple[str, dict[str, Any]]] = []

    def error(self, event: str, **fields: Any) -> None:
        self.lines.append((event, fields))


def test_a_gateway_runs_until_the_node_stops_and_then_exits_normally(tmp_path: Path) -> None:
    logger, mark = Lines(), tmp_path / "mark"
    with GatewayProcess([sys.executable, "-c", UNTIL_STDIN_ENDS, str(mark)], logger) as gateway:
        assert eventually("the gateway runs", lambda: gateway.pid)
    assert mark.read_text() == "ended "
    assert gateway.pid == 0
    assert logger.lines == []


def test_a_gateway_that_does_not_start_is_reported_as_a_problem_until_it_is_ready(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(supervised, "BACKOFF_S_MIN", 0.01)
    serves = """
import os, pathlib, sys
if not pathlib.Path(sys.argv[1]).exists():
    sys.exit(2)
os.write(int(sys.argv[-1]), b"1")
sys.stdin.read()
"""
    mark = tmp_path / "mark"
    command, ready = [sys.executable, "-c", serves, str(mark)], threading.Event()
    with GatewayProcess(command, Lines(), on_ready=ready.set) as gateway:
        assert "(exit code 2)" in eventually("the problem is reported", lambda: gateway.problem)
        mark.touch()
        assert ready.wait(20)
        assert not gateway.problem


def test_the_pause_between_failed_gateway_starts_doubles_up_to_a_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(supervised, "BACKOFF_S_MIN", 0.001)
    monkeypatch.setattr(supervised, "BACKOFF_S_MAX", 0.004)
    logger = Lines()
    with GatewayProcess(["/no/such/program"], logger):
        eventually("the lines are logged", lambda: len(logger.lines) >= 5)
    assert [fields["restart_in_s"] for _, fields in logger.lines[:5]] == [
        0.001,
        0.002,
        0.004,
        0.004,
        0.004,
    ]
    assert "could not be started" in logger.lines[0][1]["reason"]


def test_a_gateway_start_that_failed_without_free_descriptors_is_repeated(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(supervised, "BACKOFF_S_MIN", 0.001)
    pipe = os.pipe

    def fail_once() -> tuple[int, int]:
        monkeypatch.setattr(os, "pipe", pipe)
        raise OSError(errno.EMFILE, "Too many open files")

    monkeypatch.setattr(os, "pipe", fail_once)
    logger = Lines()
    with GatewayProcess([sys.executable, "-c", "import sys; sys.stdin.read()"], logger) as gateway:
        assert eventually("the gateway runs", lambda: gateway.pid)
    ((_, fields),) = logger.lines
    assert fields["reason"] == "it could not be started: [Errno 24] Too many open files"


def test_a_gateway_that_has_run_for_long_is_restarted_after_the_shortest_pause(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(supervised, "BACKOFF_S_MIN", 0.001)
    logger, times = Lines(), iter(range(0, 100_000, 100))
    with GatewayProcess([sys.executable, "-c", ""], logger, clock=lambda: next(times)):
        eventually("the lines are logged", lambda: len(logger.lines) >= 3)
    assert {fields["restart_in_s"] for _, fields in logger.lines[:3]} == {0.001}


def test_a_gateway_that_does_not_stop_is_killed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(supervised, "STOP_S", 0.05)
    logger, stopped = Lines(), threading.Event()
    command = [sys.executable, "-c", "import time; time.sleep(600)"]
    with GatewayProcess(command, logger, on_stopped=stopped.set) as gateway:
        pid = eventually("the gateway runs", lambda: gateway.pid)
        gateway.request_stop()
        assert stopped.wait(20)
        with pytest.raises(ProcessLookupError):
            os.kill(pid, 0)
    ((event, _),) = logger.lines
    assert "was killed" in event


def test_a_gateway_that_hangs_is_reported_and_then_restarted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(supervised, "SILENT_STEP_S", 0.01)
    monkeypatch.setattr(supervised, "SILENT_STEPS_MAX", 1_000_000)
    hangs = "import os, sys; os.write(int(sys.argv[-1]), b'1'); sys.stdin.read()"
    logger = Lines()
    with GatewayProcess([sys.executable, "-c", hangs], logger) as gateway:
        eventually("the hang is reported", lambda: gateway.problem.startswith("is unresponsive"))
        first = gateway.pid
        monkeypatch.setattr(supervised, "SILENT_STEPS_MAX", 10)
        eventually("the gateway is restarted", lambda: gateway.pid not in (0, first))
    assert logger.lines[0][0] == "the etcd gateway is unresponsive and will be killed"
