"""A pid file of pytest-xprocess leads to a signal only for the shared cluster's launcher."""

import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from xprocess import XProcess

from integration import ROOT
from integration.support import shared_cluster
from integration.support.stale_pids import LAUNCHER, data_directory


def recorded_process(control_directory: Path, *arguments: Path) -> subprocess.Popen[bytes]:
    """Starts a process that runs until its standard input is closed, and writes its pid file."""
    command = [sys.executable, "-c", "import sys; sys.stdin.read()", *arguments]
    process = subprocess.Popen(command, stdin=subprocess.PIPE)
    control_directory.mkdir(parents=True)
    (control_directory / "xprocess.PID").write_text(str(process.pid))
    return process


def test_xkill_terminates_only_the_launcher_of_the_shared_cluster(tmp_path: Path) -> None:
    root = tmp_path / "d" / ".xprocess"
    with (
        ThreadPoolExecutor() as pool,
        recorded_process(root / "a", LAUNCHER, data_directory(root / "a")) as launcher,
        recorded_process(root / "b", LAUNCHER, tmp_path / "own-cluster") as other_launcher,
        recorded_process(root / "c", data_directory(root / "c")) as other_program,
    ):
        pool.submit(launcher.wait)  # pytest-xprocess waits until the process has been reaped
        command = [sys.executable, "-m", "pytest", "--xkill", "-o", f"cache_dir={tmp_path}"]
        subprocess.run(command, cwd=ROOT)
    assert launcher.returncode == -signal.SIGTERM
    assert other_launcher.returncode == 0
    assert other_program.returncode == 0


def test_starting_the_shared_cluster_spares_the_process_in_a_stale_pid_file(tmpdir: Any) -> None:
    # pytest-xprocess keeps its log files on the config, where they would outlive this test.
    xprocess = XProcess(config=SimpleNamespace(), rootdir=tmpdir)
    name = shared_cluster.NAME.format(engine="memory")
    with recorded_process(Path(tmpdir, name)) as unrelated:
        try:
            with shared_cluster.taken(xprocess, "memory"):
                launcher_pid = xprocess.getinfo(name).pid
            assert unrelated.poll() is None
            with shared_cluster.taken(xprocess, "memory"):
                assert xprocess.getinfo(name).pid == launcher_pid, "the cluster should be reused"
        finally:
            xprocess.getinfo(name).terminate()
