"""Processes wait for a node as long as it makes progress in loading its data."""

import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

import metastore
from integration.support.opened_folders import Programs, next_line, node_of, nodes_below
from metastore.cli.stop import stop_node
from metastore.embedded import attachment, client_machine, files, progress, spawning
from metastore.embedded.messages import Start
from metastore.testing.waiting import eventually

pytestmark = pytest.mark.extended

# Stands in for a large store: a phase of the start lasts as long as the file `../PHASE` exists.
SLOW_NODE = """
import os, signal, sys, time
if "metastore.embedded.launcher" in sys.orig_argv:
    if os.path.exists(frozen := os.path.join(os.path.dirname(__file__), "frozen")):
        print("a warning", file=sys.stderr)
        while os.path.exists(frozen):
            time.sleep(0.05)
    from metastore.engines.leases.operations import LeaseOperations
    from metastore.node import opening
    from metastore.node.runtime.effects import Effects
    from metastore.node.runtime.loop import NodeLoop
    open_engine, carry_out_some = opening.open_engine, Effects.carry_out_some
    def read(*arguments):
        while os.path.exists("../reading"):
            pass
        while os.path.exists("../hanging"):
            time.sleep(0.5)
        return open_engine(*arguments)
    def replay(self):
        if os.path.exists("../killed"):
            os.kill(os.getpid(), signal.SIGKILL)
        if os.path.exists("../waiting"):
            return False
        return os.path.exists("../replaying") or carry_out_some(self)
    opening.open_engine, Effects.carry_out_some = read, replay
    resume, continue_stop = LeaseOperations.resume, NodeLoop._continue_stop
    def count_downtime(*arguments):
        while os.path.exists("../resuming"):
            pass
        return resume(*arguments)
    def stop(*arguments):
        return not os.path.exists("../stopping") and continue_stop(*arguments)
    LeaseOperations.resume, NodeLoop._continue_stop = count_downtime, stop
"""
LOADING = "is loading its data"
NOTICE = "which is starting"


@pytest.fixture(autouse=True)
def slow_node(programs: Programs, monkeypatch: pytest.MonkeyPatch) -> None:
    (programs.root / "sitecustomize.py").write_text(SLOW_NODE)
    monkeypatch.syspath_prepend(programs.root)
    with programs.open() as store:
        store.put("key", "value", ttl_s=3600)
    stop_node(programs.folder)


@pytest.fixture
def pool(programs: Programs) -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor() as executor:
        yield executor
        for name in ("reading", "replaying", "resuming"):
            (programs.root / name).unlink(missing_ok=True)


def begin(programs: Programs, phase: str) -> Path:
    (path := programs.root / phase).touch()
    return path


@pytest.mark.parametrize("phase", ["reading", "replaying", "resuming"])
def test_open_waits_beyond_its_limit_while_the_node_makes_progress(
    programs: Programs,
    pool: ThreadPoolExecutor,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    phase: str,
) -> None:
    monkeypatch.setattr(attachment, "START_S_MAX", 0.8 * progress.NOTICE_AFTER_S)
    gate = begin(programs, phase)
    openings = [pool.submit(programs.open) for _ in range(2)]
    eventually("both have logged a line", lambda: caplog.text.count(NOTICE) == 2)
    assert not any(opening.done() for opening in openings)
    gate.unlink()
    assert [opening.result().get_text("key") for opening in openings] == ["value"] * 2
    assert not (programs.folder / files.LOADING).exists()


def test_a_node_that_replays_a_membership_change_is_ready_only_after_its_election(
    programs: Programs,
) -> None:
    with programs.open() as store:
        store.admin.member_update(1, priority=5)
        store.put("key", "new")
    node = node_of(programs.folder)
    node.kill()
    eventually("the node has exited", lambda: not nodes_below(programs.folder))
    (status,) = programs.open().admin.status().values()
    assert status.state == "leader"


@pytest.mark.parametrize("phase", ["hanging", "waiting"])
def test_open_fails_if_the_node_waits_for_its_disk(
    programs: Programs, monkeypatch: pytest.MonkeyPatch, phase: str
) -> None:
    monkeypatch.setattr(attachment, "START_S_MAX", 1.0)
    begin(programs, phase)
    with pytest.raises(metastore.NodeStopped, match="shows no progress"):
        programs.open()


def test_open_fails_if_the_launcher_is_frozen(
    programs: Programs, monkeypatch: pytest.MonkeyPatch
) -> None:
    gate = begin(programs, "frozen")
    with monkeypatch.context() as patch:
        patch.setattr(attachment, "START_S_MAX", 0.5)
        patch.setattr(spawning, "LAUNCHER_GRACE_S", 0.5)
        with pytest.raises(metastore.NodeStopped, match="may be paused"):
            programs.open()
    gate.unlink()
    assert programs.open().get_text("key") == "value"


def test_a_call_says_that_the_restarted_node_is_loading(programs: Programs) -> None:
    store = programs.open()
    gate = begin(programs, "replaying")
    node_of(programs.folder).kill()

    def names_the_cause() -> bool:
        with pytest.raises(metastore.Unavailable) as raised:
            store.get("key", timeout_s=0.2)
        assert "majority" not in str(raised.value)
        return LOADING in str(raised.value)

    eventually("a call names the cause", names_the_cause)
    gate.unlink()
    assert store.get_text("key") == "value"


def test_a_frozen_node_does_not_count_as_loading(
    programs: Programs, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client_machine, "PROGRESS_S", 1.0)
    with closing(attachment.Attachment(programs.folder, {})) as attached:
        eventually("its first start is over", lambda: not attached.is_loading())
        begin(programs, "reading")
        node_of(programs.folder).kill()
        eventually("it is loading", lambda: LOADING in attached.failure() and attached.is_loading())
        node_of(programs.folder).suspend()
        eventually("it is no longer loading", lambda: not attached.is_loading())
        assert "no progress" in attached.failure()


def test_a_node_that_is_stopped_by_a_signal_counts_as_loading(programs: Programs) -> None:
    with closing(attachment.Attachment(programs.folder, {})) as attached:
        eventually("its first start is over", lambda: not attached.is_loading())
        gate, node = begin(programs, "stopping"), node_of(programs.folder)
        node.terminate()
        try:
            eventually("holders would keep waiting", attached.is_loading)
            assert node_of(programs.folder) == node
        finally:
            gate.unlink()


def test_commands_wait_for_a_node_whose_opener_has_left(programs: Programs) -> None:
    gate = begin(programs, "replaying")
    code = f"import sys; sys.path.insert(0, {str(programs.root)!r}); import metastore"
    opener = programs.start(f"{code}; metastore.open('data')")
    eventually("the node is loading", lambda: progress.count_starts(programs.folder))
    opener.send_signal(signal.SIGTERM)
    opener.wait()
    node = node_of(programs.folder)
    line = ["sh", "-c", 'exec "$@" 2>&1', "sh", *programs.command_line("status")]
    status = programs.start_command(line)
    assert NOTICE in next_line(status)
    gate.unlink()
    assert status.wait() == 0
    assert node_of(programs.folder) == node


def test_stop_waits_for_a_node_that_is_loading(
    programs: Programs,
    pool: ThreadPoolExecutor,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    lines: list[str] = []
    monkeypatch.setattr("metastore.cli.stop.warn", lines.append)
    monkeypatch.setattr(progress, "NOTICE_AFTER_S", 0.0)
    gate = begin(programs, "reading")
    spawning.Launcher(programs.folder, 60).run(Start({}, "", {}))
    stopping = pool.submit(stop_node, programs.folder)
    eventually("the command says why it waits", lambda: NOTICE in "".join(lines))
    gate.unlink()
    assert stopping.result() == []
    eventually("the node has exited", lambda: not nodes_below(programs.folder))


def test_repeated_kills_are_counted_across_processes(programs: Programs) -> None:
    gate = begin(programs, "killed")
    for starts_count in (client_machine.KILLS_MAX, client_machine.KILLS_MAX + 1):
        with pytest.raises(metastore.NodeStopped, match=r"killed repeatedly.*out of memory"):
            programs.open()
        assert progress.count_starts(programs.folder) == starts_count
    assert "killed while loading" in (programs.folder / files.LOG).read_text()
    gate.unlink()
    assert programs.open().get_text("key") == "value"
    assert not progress.count_starts(programs.folder)


@pytest.mark.parametrize("kind", [TimeoutError, ValueError])
def test_the_error_of_a_signal_handler_ends_an_open_that_replaces_the_node(
    programs: Programs, monkeypatch: pytest.MonkeyPatch, kind: type[Exception]
) -> None:
    def interrupt(*_: object) -> None:
        raise kind("from the handler")

    programs.open()
    monkeypatch.setattr(attachment, "__version__", "99.0")
    monkeypatch.setattr(spawning.Launcher, "run", interrupt)
    with pytest.raises(kind, match="from the handler"):
        programs.open()
