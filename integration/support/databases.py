"""Real PostgreSQL and MariaDB servers on loopback, each in a temporary folder."""

import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from metastore.cli.local.processes import LoggedProcess
from metastore.testing.waiting import eventually
from metastore.transport.free_ports import random_ports

POSTGRES = max(Path("/usr/lib/postgresql").glob("*/bin"), default=Path())  # as on Debian
UNPRIVILEGED: dict[str, Any] = {"user": "nobody"} if os.getuid() == 0 else {}  # they refuse root
START_S = 120


def _initialize(folder: Path, *command: object) -> None:
    if UNPRIVILEGED:
        shutil.chown(folder, **UNPRIVILEGED)
    words = [str(word) for word in command]
    subprocess.run(words, cwd=folder, stdout=subprocess.DEVNULL, check=True, **UNPRIVILEGED)


def prepare_postgres(folder: Path, port: int) -> list[str]:
    """Creates a database for the user `app`. Returns the command that serves it in that folder."""
    _initialize(folder, POSTGRES / "initdb", "--no-sync", "-Atrust", "-Uapp", "-EUTF8", "data")
    return [f"{POSTGRES}/postgres", "-D", "data", "-k", "", "-h", "127.0.0.1", f"-p{port}"]


@contextmanager
def _serving(command: list[str], folder: Path, url: str, stop: signal.Signals) -> Iterator[str]:
    import sqlalchemy as sa

    engine = sa.create_engine(url, poolclass=sa.NullPool)
    server = LoggedProcess(command, folder / "log", cwd=folder, **UNPRIVILEGED)

    def is_ready() -> bool:
        assert server.poll() is None, server.describe()
        try:
            with engine.connect():
                return True
        except sa.exc.OperationalError:
            return False

    try:
        eventually("the database accepts connections", is_ready, START_S)
        yield url
    finally:
        server.send_signal(stop)
        server.wait()


@contextmanager
def postgresql() -> Iterator[str]:
    """Yields the URL for SQLAlchemy."""
    if not (POSTGRES / "initdb").exists():
        pytest.skip("PostgreSQL is not installed")
    (port,) = random_ports(1)
    url = f"postgresql+psycopg://app@127.0.0.1:{port}/postgres"
    with tempfile.TemporaryDirectory() as name:  # only its owner can enter tmp_path
        command = [*prepare_postgres(Path(name), port), "-F"]
        # After SIGKILL, its shared memory would stay allocated.
        with _serving(command, Path(name), url, signal.SIGQUIT):
            yield url


@contextmanager
def mariadb() -> Iterator[str]:
    """Yields the URL for SQLAlchemy."""
    if not (program := shutil.which("mariadbd", path=f"{os.environ['PATH']}:/usr/sbin")):
        pytest.skip("MariaDB is not installed")
    (port,) = random_ports(1)
    url = f"mariadb+pymysql://root@127.0.0.1:{port}/test"
    with tempfile.TemporaryDirectory() as name:
        own = ["--no-defaults", f"--datadir={name}/data", f"--tmpdir={name}"]
        _initialize(Path(name), "mariadb-install-db", *own)
        listening = ["--bind-address=127.0.0.1", f"--port={port}", f"--socket={name}/socket"]
        command = [program, *own, *listening, "--skip-grant-tables"]
        with _serving(command, Path(name), url, signal.SIGKILL):
            yield url
