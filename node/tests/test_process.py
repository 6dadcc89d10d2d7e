"""The process of a node. Each kind of failure has an exit code and prints one final line, and
signals stop the process."""

import errno
import gc
import os
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from integration.support.stalled_outputs import full_pipe
from metastore.base import log_lines
from metastore.engines.contract import StorageDamaged, StorageFailed
from metastore.engines.rocksdb.binding import EngineMissing
from metastore.node import exit_codes, logs, opening, process
from metastore.node.exit_codes import NodeExitCode
from metastore.node.raft.model import LogLost, RaftFailed
from metastore.node.services.capacity import Capacity
from metastore.node.settings.schema import NodeSettingsInvalid, parse_cluster_id
from metastore.node.storage.identity import open_data_directory
from metastore.transport.errors import InvariantViolated, ListenFailed

ANY_PORTS = ["--address=127.0.0.1:0"]


class StubLoop:
    """Replaces the loop. Calls the functions of the test, and counts the requests to stop."""

    sleep_s_max = 1.0

    def __init__(
        self, on_open: Callable[[], None] = lambda: None, on_run: Callable[[], None] = lambda: None
    ) -> None:
        self._on_open, self._on_run = on_open, on_run
        self.stops_asked = 0
        self.is_open = False
        self.enrolled = None

    def open(self) -> None:
        self._on_open()
        self.is_open = True

    def request_stop(self) -> None:
        self.stops_asked += self.is_open

    def end(self) -> None:
        """Does nothing, because nothing is open."""

    def run(self, on_turn: Callable[[Any], None]) -> NodeExitCode:
        self._on_run()
        return NodeExitCode.OK


@pytest.fixture(autouse=True)
def keep_crash_reports(monkeypatch: pytest.MonkeyPatch) -> None:
    """A node would send the traceback of any later crash of pytest to the captured stderr."""
    monkeypatch.setattr("faulthandler.enable", lambda: None)


@pytest.fixture
def run_with(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Callable[[StubLoop], tuple[int, Path]]:
    data_dir = tmp_path / "data"
    monkeypatch.setattr(log_lines, "configure", lambda *_: None)

    def run(loop: StubLoop) -> tuple[int, Path]:
        def make_node(settings: Any, _: Any, store: Any, log: Any, *__: Any, **___: Any) -> Any:
            loop.open()
            store.close()
            log.close()
            loop.node = SimpleNamespace(
                settings=settings, log=logs.get_logger(), is_enrolling=False, capacity=Capacity(0)
            )
            return loop.node

        monkeypatch.setattr(opening, "Node", make_node)
        monkeypatch.setattr(opening, "NodeLoop", lambda node: loop)
        return process.main(["--node-id", "1", "--data-dir", str(data_dir), *ANY_PORTS]), data_dir

    return run


def failing(error: BaseException) -> Callable[[], None]:
    def fail() -> None:
        raise error

    return fail


def last_line(capsys: pytest.CaptureFixture[str]) -> str:
    return capsys.readouterr().err.splitlines()[-1]


FAILURES = [
    (ListenFailed("tcp://127.0.0.1:1", "Address already in use"), NodeExitCode.NETWORK),
    (StorageFailed("sync of wal/log-1: no space left"), NodeExitCode.STORAGE),
    (StorageDamaged("wal/log-1 at 17"), NodeExitCode.STORAGE),
    (OSError(5, "Input/output error"), NodeExitCode.STORAGE),
    (OSError(24, "Too many open files"), NodeExitCode.DESCRIPTORS),
    (
        StorageFailed("IO error: 9.log: Too many open files"),
        NodeExitCode.DESCRIPTORS,
    ),
    (OSError(28, "No space left on device"), NodeExitCode.DISK_FULL),
    (StorageFailed("IO error: No space left on device: while appending"), NodeExitCode.DISK_FULL),
    (RaftFailed("two leaders of one term"), NodeExitCode.INVARIANT),
    (LogLost(), NodeExitCode.IDENTITY),
    (InvariantViolated("a reply without a request"), NodeExitCode.INVARIANT),
    (NodeSettingsInvalid("flag", "sync", "x", "always"), NodeExitCode.CONFIGURATION),
    (KeyError("surprise"), NodeExitCode.INTERNAL),
]


@pytest.mark.parametrize(("error", "code"), FAILURES, ids=lambda value: type(value).__name__)
@pytest.mark.parametrize("where", ["on_open", "on_run"])
def test_a_failure_sets_the_exit_code_of_its_class_and_prints_one_final_line(
    run_with: Any,
    capsys: pytest.CaptureFixture[str],
    error: Exception,
    code: NodeExitCode,
    where: str,
) -> None:
    assert run_with(StubLoop(**{where: failing(error)}))[0] == code
    line = last_line(capsys)
    assert f"exit code {int(code)} ({code.name.lower()})" in line
    assert " ".join(str(error).split()) in line


def test_a_defect_shows_its_traceback_before_the_last_line(
    run_with: Any, capsys: pytest.CaptureFixture[str]
) -> None:
    run_with(StubLoop(on_run=failing(RaftFailed("impossible"))))
    shown = capsys.readouterr().err
    assert shown.index("Traceback") < shown.index("metastore node stopped")


def test_an_error_message_with_several_lines_is_printed_as_one_line(
    run_with: Any, capsys: pytest.CaptureFixture[str]
) -> None:
    run_with(StubLoop(on_run=failing(StorageFailed("first\nsecond"))))
    assert last_line(capsys).endswith("(storage): first second")


def test_the_loaded_objects_of_a_running_node_are_excluded_from_garbage_collection(
    run_with: Any,
) -> None:
    counts: list[int] = []
    gc.unfreeze()
    run_with(StubLoop(on_run=lambda: counts.append(gc.get_freeze_count())))
    gc.unfreeze()
    assert counts[0] > 0


def test_garbage_collection_is_disabled_only_while_a_node_loads_its_data(
    run_with: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    while_opening: list[bool] = []
    open_engine = opening.open_engine

    def opened(*arguments: Any) -> Any:
        while_opening.append(gc.isenabled())
        return open_engine(*arguments)

    monkeypatch.setattr(opening, "open_engine", opened)
    while_running: list[bool] = []
    run_with(StubLoop(on_run=lambda: while_running.append(gc.isenabled())))
    gc.unfreeze()
    assert (while_opening, while_running) == ([False], [True])


def test_the_lock_of_the_data_directory_is_released_after_a_failure(run_with: Any) -> None:
    _, data_dir = run_with(StubLoop(on_run=failing(StorageFailed("x"))))
    again = open_data_directory(data_dir, parse_cluster_id("metastore"), 1, "memory")
    assert again.identity.incarnation > 1
    again.close()


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_stops_the_loop(run_with: Any, number: signal.Signals) -> None:
    loop = StubLoop(on_run=lambda: signal.raise_signal(number))
    assert run_with(loop)[0] == 0
    assert loop.stops_asked == 1


def test_a_signal_during_recovery_stops_the_loop_as_soon_as_it_is_open(run_with: Any) -> None:
    loop = StubLoop(on_open=lambda: signal.raise_signal(signal.SIGTERM))
    run_with(loop)
    assert loop.stops_asked == 1


def test_the_previous_signal_handlers_are_restored_at_the_end(run_with: Any) -> None:
    before = signal.getsignal(signal.SIGTERM)
    run_with(StubLoop())
    assert signal.getsignal(signal.SIGTERM) is before


IMPATIENT = """
import os, signal
from metastore.node.process import StopSignals
with StopSignals() as signals:
    signals.forward_to(lambda: os.write(1, b"asked\\n"))
    signal.raise_signal(signal.SIGTERM)
    signal.raise_signal(signal.SIGTERM)
    os.write(1, b"still here\\n")
"""


@pytest.mark.extended
def test_the_second_signal_ends_the_process_at_once() -> None:
    done = subprocess.run([sys.executable, "-c", IMPATIENT], capture_output=True, check=False)
    assert done.stdout == b"asked\n"
    assert done.returncode == 128 + signal.SIGTERM


def node(*arguments: str) -> subprocess.CompletedProcess[str]:
    environment = {key: value for key, value in os.environ.items() if "METASTORE" not in key}
    return subprocess.run(
        [sys.executable, "-m", "metastore.node", *arguments],
        capture_output=True,
        text=True,
        check=False,
        env=environment,
    )


@pytest.mark.extended
def test_a_bad_setting_is_exit_code_2_of_the_real_process() -> None:
    done = node("--node-id", "0", "--data-dir", "x")
    assert done.returncode == 2
    assert done.stderr.startswith("metastore node stopped, exit code 2 (configuration):")
    assert "node_id = '0'" in done.stderr
    assert done.stderr.count("\n") == 1


@pytest.mark.parametrize(
    ("binding", "advice"),
    [
        ("rocksdict", "pip install '.[rocksdb]' in a checkout, with Python 3.14"),
        ("rocksdb", "install faust-streaming-rocksdb"),
    ],
    ids=["default binding", "other binding"],
)
def test_an_engine_that_is_not_installed_is_refused_before_the_directory_is_created(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    binding: str,
    advice: str,
) -> None:
    """Otherwise, the directory would belong to an engine that cannot run."""
    monkeypatch.setattr(log_lines, "configure", lambda *_: None)
    monkeypatch.setattr(opening, "find_spec", lambda name: None)
    data_dir = tmp_path / "data"
    code = process.main(
        [f"--data-dir={data_dir}", "--engine=rocksdb", f"--rocksdb-binding={binding}"]
    )
    assert code == NodeExitCode.CONFIGURATION
    assert advice in capsys.readouterr().err
    assert not data_dir.exists()


def test_an_engine_library_that_cannot_be_loaded_is_a_configuration_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def fail(*_: object, **__: object) -> None:
        raise EngineMissing("a library is missing")

    monkeypatch.setattr(log_lines, "configure", lambda *_: None)
    monkeypatch.setattr(opening, "find_spec", lambda name: name)
    monkeypatch.setattr("metastore.engines.rocksdb.store.open_database", fail)
    data_dir = str(tmp_path / "data")
    assert process.main(["--node-id", "1", "--data-dir", data_dir, "--engine", "rocksdb"]) == 2
    assert "(a library is missing)" in capsys.readouterr().err


@pytest.mark.extended
def test_a_data_directory_in_use_is_exit_code_6_of_the_real_process(tmp_path: Path) -> None:
    held = open_data_directory(tmp_path, parse_cluster_id("metastore"), 1, "memory")
    done = node("--node-id", "1", "--data-dir", str(tmp_path))
    held.close()
    assert done.returncode == 6
    assert f"in use by process {os.getpid()}" in done.stderr


@pytest.mark.extended
def test_a_foreign_data_directory_is_exit_code_6_of_the_real_process(tmp_path: Path) -> None:
    open_data_directory(tmp_path, 5, 1, "memory").close()
    done = node("--node-id", "1", "--data-dir", str(tmp_path))
    assert done.returncode == 6
    assert "belongs to cluster_id 5" in done.stderr


@pytest.mark.extended
def test_the_help_is_exit_code_0() -> None:
    done = node("--help")
    assert done.returncode == 0
    assert "--data-dir PATH" in done.stdout


@pytest.mark.extended
def test_a_taken_port_is_exit_code_5_of_the_real_process(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"tcp://127.0.0.1:{taken.getsockname()[1]}"
        flags = ["--node-id", "1", "--data-dir", str(tmp_path / "data"), "--address"]
        done = node(*flags, f"{address}+0+0+0")
        assert not (tmp_path / "data").exists()  # so the next start may join another cluster
    assert done.returncode == 5
    assert done.stderr.splitlines()[-1].startswith(
        f"metastore node stopped, exit code 5 (network): cannot listen on {address}"
    )


@pytest.mark.extended
def test_a_real_node_starts_stops_at_sigterm_and_never_starts_again_without_its_log(
    tmp_path: Path,
) -> None:
    """The node also reports the start and the stop to the service manager."""
    notified = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    notified.settimeout(60)
    notified.bind(str(tmp_path / "notify"))
    command = [sys.executable, "-m", "metastore.node", "--node-id", "1", "--log-format", "json"]
    with (
        subprocess.Popen(
            [*command, "--data-dir", str(tmp_path / "data"), *ANY_PORTS],
            stderr=subprocess.PIPE,
            text=True,
            env={**os.environ, "NOTIFY_SOCKET": str(tmp_path / "notify")},
        ) as running,
        notified,
    ):
        assert running.stderr is not None
        assert any('"event": "node started"' in line for line in running.stderr)
        while not notified.recv(1000).startswith(b"READY=1\n"):
            pass  # a slow start first requests more time
        running.terminate()
        assert notified.recv(1000).startswith(b"STOPPING=1\n")
        shown = running.stderr.read()
        running.wait()
    assert running.returncode == 0, shown
    assert '"event": "node stopped"' in shown
    shutil.rmtree(tmp_path / "data" / "wal")
    wiped = node("--node-id", "1", "--data-dir", str(tmp_path / "data"), *ANY_PORTS)
    assert wiped.returncode == 3
    assert "has lost its log" in wiped.stderr.splitlines()[-1]


def test_the_running_node_checks_its_data_directory_and_the_free_space() -> None:
    checks: list[int] = []
    directory: Any = SimpleNamespace(
        check_exists=lambda: checks.append(1), free_bytes=lambda: len(checks)
    )
    health = SimpleNamespace()
    check = opening.directory_check(directory)
    for count in range(opening.DIRECTORY_CHECK_TICKS + 1):
        ticks = SimpleNamespace(count=count)
        check(cast("Any", SimpleNamespace(ticks=ticks, monitoring=SimpleNamespace(health=health))))
    assert (checks, health.free_bytes) == ([1], 1)


def test_the_owner_of_a_file_is_named_as_the_cause_only_if_a_file_cannot_be_read() -> None:
    denied = PermissionError(errno.EACCES, os.strerror(errno.EACCES), "identity")
    assert "chown" in exit_codes.describe(denied)[1]
    port = ListenFailed("tcp://127.0.0.1:80", os.strerror(errno.EACCES))
    assert "chown" not in exit_codes.describe(port)[1]


@pytest.mark.extended
def test_a_node_imports_no_large_package_that_it_does_not_need() -> None:
    """Each of them would slow down the start, and together they would take 11 MB."""
    code = """
import sys
from metastore.node import process
from metastore.node.runtime import loop, system_environment
import metastore.engines.memory.store, metastore.engines.memory.wal
large = "aiohttp asyncio importlib.metadata prometheus_client psutil rich ssl".split()
sys.exit(" ".join(name for name in large if name in sys.modules) or 0)
"""
    subprocess.run([sys.executable, "-c", code], check=True)


@pytest.mark.extended
@pytest.mark.parametrize(
    "arguments",
    [
        ["metastore.node", "--no-such-flag"],
        ["metastore", "serve", "--config", "missing.toml"],
        ["metastore", "gateway", "--node", "127.0.0.1:1", "--secret-file", "missing"],
    ],
    ids=["module", "serve", "gateway"],
)
def test_a_failed_process_exits_even_if_nobody_reads_its_log(
    arguments: list[str], tmp_path: Path
) -> None:
    command = [sys.executable, "-m", *arguments]
    with full_pipe() as pipe:
        ended = subprocess.run(command, stderr=pipe, cwd=tmp_path, timeout=20, check=False)
    assert ended.returncode == NodeExitCode.CONFIGURATION
