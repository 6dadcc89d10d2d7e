"""A pytest plugin that keeps pytest-xprocess from signalling unrelated processes.

pytest-xprocess never deletes a pid file, and terminates whichever process has that ID now, with all
its descendants. This module does not import MetaStore, so that a cluster can be stopped while the
code is broken.
"""

from pathlib import Path

import psutil
import pytest

from integration import ROOT

LAUNCHER = ROOT / "scripts" / "launch_local_cluster.py"


def data_directory(control_directory: object) -> Path:
    return Path(str(control_directory)) / "cluster"


def remove_stale_pid_file(control_directory: Path) -> None:
    """Deletes the pid file, unless it names the running launcher of this directory's cluster."""
    pid_file = control_directory / "xprocess.PID"
    try:
        command = psutil.Process(int(pid_file.read_text())).cmdline()
    except FileNotFoundError, ValueError, psutil.Error:
        command = []
    is_launcher = str(LAUNCHER) in command and str(data_directory(control_directory)) in command
    if not is_launcher:
        pid_file.unlink(missing_ok=True)


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("xkill", default=False):
        for control_directory in config.cache.mkdir(".xprocess").iterdir():
            remove_stale_pid_file(control_directory)
