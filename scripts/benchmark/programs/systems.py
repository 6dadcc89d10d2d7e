"""The servers that only Python programs use. All but one have the defaults of their packages."""

import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from benchmark.servers import LOOPBACK, Member, Servers

from integration.support.databases import POSTGRES, UNPRIVILEGED, prepare_postgres
from metastore.transport.free_ports import random_ports

ZOOKEEPER_JAR = Path("/usr/share/java/zookeeper.jar")


def _reply(address: str, question: bytes) -> bytes:
    """Returns the reply of a server, which is empty if the server does not accept connections."""
    host, _, port = address.partition(":")
    try:
        with socket.create_connection((host, int(port)), 2) as connection:
            connection.sendall(question)
            return connection.makefile("rb").read()
    except OSError:
        return b""


class ZooKeeper(Servers):
    def __init__(self) -> None:
        super().__init__("ZooKeeper")
        if not ZOOKEEPER_JAR.exists():
            self.missing = "apt install zookeeper"

    def _prepare(self, folder: Path) -> list[list[str]]:
        ports = random_ports(9)
        self.addresses = [f"{LOOPBACK}:{port}" for port in ports[:3]]
        settings = ["tickTime=2000", "initLimit=10", "syncLimit=5", "admin.enableServer=false"]
        settings += [f"server.{n}={LOOPBACK}:{ports[3 + n]}:{ports[6 + n]}" for n in range(3)]
        for n in range(3):
            data = folder / str(n)
            data.mkdir()
            (data / "myid").write_text(str(n))
            own = [f"dataDir={data}", f"clientPort={ports[n]}", f"clientPortAddress={LOOPBACK}"]
            (data / "zoo.cfg").write_text("\n".join(settings + own))
        java = ["java", "-cp", str(ZOOKEEPER_JAR)]
        main = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
        return [[*java, main, f"{folder}/{n}/zoo.cfg"] for n in range(3)]

    def _member_or_none(self, place: int) -> Member | None:
        reply = _reply(self.addresses[place], b"srvr")  # a server has a mode when it has caught up
        return Member(b"Mode: leader" in reply) if b"Mode: " in reply else None

    def version_text(self) -> str:
        return _reply(self.addresses[0], b"srvr").decode()


class Redis(Servers):
    def __init__(self, name: str = "Redis", options: Sequence[str] = ()) -> None:
        super().__init__(name)
        self._settings = options
        if shutil.which("redis-server") is None:
            self.missing = "apt install redis-server"

    def _prepare(self, folder: Path) -> list[list[str]]:
        (port,) = random_ports(1)
        self.addresses = [f"{LOOPBACK}:{port}"]
        return [["redis-server", "--bind", LOOPBACK, "--port", str(port), *self._settings]]

    def _member_or_none(self, place: int) -> Member | None:
        return Member(True) if b"PONG" in _reply(self.addresses[0], b"PING\nQUIT\n") else None

    def version_text(self) -> str:
        return subprocess.check_output(["redis-server", "--version"], text=True)


class SyncingRedis(Redis):
    """Syncs each write before its reply, as MetaStore does."""

    def __init__(self) -> None:
        super().__init__("syncing Redis", ("--appendonly", "yes", "--appendfsync", "always"))


class Postgres(Servers):
    def __init__(self) -> None:
        super().__init__("Postgres")
        if not (POSTGRES / "initdb").exists():
            self.missing = "apt install postgresql"
        self._options = UNPRIVILEGED

    def _prepare(self, folder: Path) -> list[list[str]]:
        (port,) = random_ports(1)
        self.addresses = [f"host={LOOPBACK} port={port} user=app dbname=postgres"]
        return [prepare_postgres(folder, port)]

    def _member_or_none(self, place: int) -> Member | None:
        asked = subprocess.run([POSTGRES / "pg_isready", "-q", "-d", self.addresses[0]])
        return Member(True) if asked.returncode == 0 else None

    def version_text(self) -> str:
        return subprocess.check_output([POSTGRES / "postgres", "--version"], text=True)

    def kill(self, *places: int) -> None:
        """Ends the server at once. After SIGKILL, its shared memory would stay allocated."""
        for place in places:
            self.processes[place].send_signal(signal.SIGQUIT)
            self.processes[place].wait()


class Folder(Servers):
    """The folder of `metastore.open`. The programs start its node."""

    def __init__(self, name: str = "folder") -> None:
        super().__init__(name)

    def _prepare(self, folder: Path) -> list[list[str]]:
        self.addresses = [str(folder / "data")]
        return []

    def leader(self) -> int:
        return 0

    def kill(self, *places: int) -> None:
        command = Path(sys.executable).with_name("metastore")
        subprocess.run([command, "--dir", self.addresses[0], "stop"], capture_output=True)


class Floor(Servers):
    def __init__(self) -> None:
        super().__init__("floor")

    def _prepare(self, folder: Path) -> list[list[str]]:
        addresses = [f"tcp://{LOOPBACK}:{port}" for port in random_ports(4)]
        self.addresses = addresses[:1]
        command = [sys.executable, str(Path(__file__).with_name("floor.py"))]
        return [[*command, str(n), str(folder / str(n)), *addresses] for n in range(3)]

    def leader(self) -> int:
        return 0  # ZeroMQ keeps the first put until the processes have started
