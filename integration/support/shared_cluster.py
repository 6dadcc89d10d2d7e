"""The cluster that tests share: three nodes for each engine, started by pytest-xprocess.

Later runs of pytest use the same cluster again, unless the product's code has changed since its
start. `pytest --xkill` ends it. One test has the cluster at a time and finds it without keys and
leases. Tests that kill, pause or replace nodes need a cluster of their own (node_processes.py).
"""

import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from types import MappingProxyType
from typing import Any

from xprocess import ProcessStarter, XProcess

from integration import ROOT
from integration.support.stale_pids import LAUNCHER, data_directory, remove_stale_pid_file
from metastore import ALL_KEYS, Client, ops
from metastore.cli.local import layout, processes, status
from metastore.testing.waiting import eventually

NAME = "metastore-{engine}"  # the name for --xshow and --xkill
START_S_MAX = 90
_WAIT_S = 20.0  # for a leader and for replies of the running cluster


class SharedCluster:
    """The running cluster. `nodes` contains the addresses of each node."""

    def __init__(self, directory: Path) -> None:
        found = layout.read(directory)
        if found is None:
            raise RuntimeError(f"{directory} holds no cluster")
        self.folder = directory
        self.nodes = found.nodes

    @property
    def endpoints(self) -> list[str]:
        return [node.address for node in self.nodes]

    def client(self, **options: Any) -> Client:
        return Client(self.endpoints, **options)

    def wait_for_leader(self) -> list[Mapping[str, Any]]:
        """Waits until all nodes report the same leader and term. Returns their `raft_status`
        replies. Raises TimeoutError if this takes longer than 20 seconds.
        """
        return eventually("the shared cluster has a leader", self._statuses_with_leader, _WAIT_S)

    def has_leader(self) -> bool:
        return self._statuses_with_leader() is not None

    def _statuses_with_leader(self) -> list[Mapping[str, Any]] | None:
        answers = status.ask_all([node.status for node in self.nodes])
        return [*answers] if status.agreed_leader(answers) else None

    def empty(self) -> None:
        """Deletes all keys and leases."""
        with self.client(timeout_s=_WAIT_S) as client:
            revocations = [ops.lease_revoke(lease) for lease in client.admin.leases()]
            client.batch([*revocations, ops.delete(*ALL_KEYS)], return_errors=True)


class ClusterStarter(ProcessStarter):
    """Starts the launcher and waits until all nodes follow one leader."""

    engine: str
    timeout = START_S_MAX
    pattern = "Ctrl-C stops everything"
    # The cluster keeps running after pytest has exited. Therefore it must not use pytest's standard
    # input or coverage data.
    popen_kwargs = MappingProxyType({"stdin": subprocess.DEVNULL})
    env = MappingProxyType(
        {k: v for k, v in os.environ.items() if not k.startswith(("COV_CORE", "COVERAGE"))}
        | {"METASTORE_PYTHON": sys.executable}  # the launcher must not install while tests run
    )

    def __init__(self, control_dir: Any, process: XProcess) -> None:
        super().__init__(control_dir, process)
        # If the launcher was killed, its nodes are still running. Their data is deleted, because
        # the changed code may be unable to read it.
        left = layout.read(data_directory(control_dir))
        if left is not None:
            processes.stop(left.nodes)
        shutil.rmtree(data_directory(control_dir), ignore_errors=True)

    @property
    def args(self) -> list[str]:
        folder = str(data_directory(self.control_dir))
        return [sys.executable, str(LAUNCHER), "--engine", self.engine, "--data-dir", folder]

    def startup_check(self) -> bool:
        return SharedCluster(data_directory(self.control_dir)).has_leader()


@contextmanager
def taken(xprocess: XProcess, engine: str) -> Iterator[SharedCluster]:
    """Gives one test exclusive use of the empty cluster. Other tests, also in other processes, wait
    until the block ends.
    """
    # `xprocess.getinfo` would read the pid file while the holder of the lock replaces it.
    control_directory = Path(xprocess.rootdir, NAME.format(engine=engine))
    control_directory.mkdir(exist_ok=True)
    with (control_directory / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        cluster = _running(xprocess, engine, control_directory)
        cluster.empty()
        yield cluster


def _running(xprocess: XProcess, engine: str, control_directory: Path) -> SharedCluster:
    name = NAME.format(engine=engine)
    starter = type("Starter", (ClusterStarter,), {"engine": engine})  # xprocess takes a class
    stamp = control_directory / "code"
    code = _product_code()
    is_same = stamp.exists() and stamp.read_text() == code
    remove_stale_pid_file(control_directory)
    xprocess.ensure(name, starter, restart=not is_same)
    stamp.write_text(code)
    cluster = SharedCluster(data_directory(control_directory))
    try:
        cluster.wait_for_leader()
    except TimeoutError:
        remove_stale_pid_file(control_directory)
        xprocess.ensure(name, starter, restart=True)
        cluster = SharedCluster(data_directory(control_directory))
    return cluster


@cache
def _product_code() -> str:
    """Returns a hash that changes with every edit of the packages."""
    folders = ("src", "node", "engines", "transport")
    files = [path for folder in folders for path in (ROOT / folder).rglob("*.py")]
    found = sorted((str(path), path.stat().st_mtime_ns) for path in files)
    return hashlib.sha256(repr(found).encode()).hexdigest()
