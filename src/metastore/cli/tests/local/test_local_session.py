"""Sessions, which start, watch and stop node processes. The processes are stubs that answer only
status requests."""

import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path

import psutil
import pytest

from metastore.cli.local import folders, layout, processes, status
from metastore.cli.local.command import Launcher, LaunchFailed
from metastore.cli.local.layout import ClusterLayout, LayoutFailed, NodeLayout

pytestmark = pytest.mark.extended  # starts processes

STUB = Path(__file__).parents[1] / "stub_node.py"
type Make = Callable[[str], Launcher]


@pytest.fixture(autouse=True)
def _stub_nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    real = processes.command

    def stubbed(laid: ClusterLayout, node: NodeLayout) -> list[str]:
        return [sys.executable, str(STUB), *real(laid, node)[3:]]

    monkeypatch.setattr(processes, "command", stubbed)


@pytest.fixture
def make(tmp_path: Path) -> Iterator[Make]:
    sessions: list[Launcher] = []

    def session(behaviour: str) -> Launcher:
        laid = replace(folders.prepare(tmp_path, 3, None, None), engine=behaviour)
        sessions.append(Launcher(tmp_path, laid))
        layout.write(tmp_path, laid)
        return sessions[-1]

    yield session
    for one in sessions:
        for child in one.children.values():
            child.kill()
            child.wait()


def test_the_start_waits_for_a_new_process_whose_command_line_is_still_empty(
    make: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    session = make("memory")
    session.start(session.layout.nodes)
    monkeypatch.setattr(processes, "_command_line", lambda pid: [])
    assert session.wait_until_served().count(" follower ") == 2


def test_a_node_that_exits_at_start_is_reported_with_the_end_of_its_log(make: Make) -> None:
    session = make("dies")
    session.start(session.layout.nodes)
    session.children[2].wait()
    with pytest.raises(LaunchFailed, match=r"node 2 exited with code 1.*(\n.*)*its reasons"):
        session.wait_until_served()


def test_removed_members_are_deleted_from_cluster_json(
    make: Make, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    session = make("shrunk")
    session.start(session.layout.nodes)
    assert " follower " not in session.wait_until_served()
    recorded = layout.read(tmp_path)
    assert recorded is not None
    assert [node.node_id for node in recorded.nodes] == [1]
    assert "removed from the cluster" in capsys.readouterr().out


def test_a_launch_without_a_leader_fails_after_the_timeout(make: Make) -> None:
    session = make("leaderless")
    session.start(session.layout.nodes)
    with pytest.raises(LaunchFailed, match="not agree on a leader"):
        session.wait_until_served(seconds=0.0)


def test_a_node_that_ignores_sigterm_is_killed(make: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    session = make("stubborn")
    session.start(session.layout.nodes)
    session.wait_until_served()  # from here on the signal is ignored
    monkeypatch.setattr(processes, "STOP_SECONDS", 0.0)
    assert session.stop() == [1, 2, 3]
    assert not any(processes.is_running(node) for node in session.layout.nodes)


def test_killed_nodes_are_reported_with_the_command_that_restarts_them(
    make: Make, capsys: pytest.CaptureFixture[str]
) -> None:
    session = make("memory")
    session.start(session.layout.nodes)
    session.wait_until_served()
    for child in session.children.values():
        child.send_signal(signal.SIGKILL)
        child.wait()
    with pytest.raises(LaunchFailed, match="all nodes have exited"):
        session.watch()
    message = capsys.readouterr().out
    assert "node 3 was killed by signal 9" in message
    assert f"--data-dir {session.directory} --start 3" in message


def test_stop_also_stops_a_node_that_another_process_started(make: Make, tmp_path: Path) -> None:
    session = make("memory")
    session.start(session.layout.nodes[:2])
    other = Launcher(tmp_path, session.layout)
    other.start([session.layout.node(3)])
    process = other.children[3]
    assert session.stop() == []
    assert process.wait() == -signal.SIGTERM


def test_a_running_cluster_is_not_started_twice(make: Make, tmp_path: Path) -> None:
    session = make("memory")
    session.start(session.layout.nodes)
    with pytest.raises(LayoutFailed, match="is already running"):
        folders.prepare(tmp_path, None, None, None)


def test_a_copy_neither_starts_beside_its_original_nor_stops_it(make: Make, tmp_path: Path) -> None:
    session = make("memory")
    session.start(session.layout.nodes)
    session.wait_until_served()
    copy = tmp_path / "copy"
    copy.mkdir()
    shutil.copy(tmp_path / "cluster.json", copy)
    with pytest.raises(LayoutFailed, match="is a copy of"):
        folders.prepare(copy, None, None, None)
    _, found = folders.find_detached(copy)
    assert not any(map(processes.is_running, found.nodes))


def test_a_process_that_is_not_a_node_is_not_stopped(make: Make) -> None:
    stranger = subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE)
    try:
        node = replace(make("memory").layout.node(1), pid=stranger.pid)
        assert not processes.is_running(node)
        assert processes.stop([node]) == []
        assert stranger.poll() is None
    finally:
        stranger.kill()
        stranger.communicate()


def test_a_zombie_process_does_not_count_as_running(make: Make) -> None:
    session = make("memory")
    session.start(session.layout.nodes[:1])
    child = session.children[1]
    os.kill(child.pid, signal.SIGKILL)
    while psutil.Process(child.pid).status() != psutil.STATUS_ZOMBIE:  # dead, not yet reaped
        time.sleep(0.005)
    assert not processes.is_running(session.layout.node(1))


def test_a_leader_counts_only_if_all_nodes_report_it_for_the_same_term() -> None:
    leader = {"node_id": 2, "term": 5, "leader_id": 2, "state": "leader"}
    follower = leader | {"node_id": 1, "state": "follower"}
    assert status.agreed_leader([follower, leader]) == 2
    assert not status.agreed_leader([follower])
    for other in (follower | {"term": 4}, follower | {"leader_id": 0}, {"error": {}}):
        assert not status.agreed_leader([other, leader])
