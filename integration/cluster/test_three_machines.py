"""Runs docs/operations/three-machines.md on machines with their own network, files and users.

A program writes all the time, and must see no error. The test replaces only the installation, scp
and systemd.
"""

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from integration.support import systemctl
from integration.support.hardware import machines, network
from integration.support.hardware.machines import ROOT, USER, Machine
from integration.support.operated_cluster import guide_block as block
from integration.support.service_notifications import notifications
from metastore.testing.waiting import eventually

pytestmark = pytest.mark.skipif(bool(machines.why_not()), reason=machines.why_not())

HOSTS = {"a": 1, "b": 2, "c": 3, "d": 4, "program": 5}
PROGRAMS = Path(sys.executable).parent
ENVIRONMENT = {"PATH": f"{PROGRAMS}:{os.environ['PATH']}"}
LIMIT_S = 60
# The folder of each machine is beside those of the others. The test itself starts the services.
STAND_INS = """
scp() { cp -r --preserve=mode "$2" "../${3/:/}"; }
systemctl() { :; }
"""
# Answers each line of its input after the next write. A line can contain a new URL.
WRITER = """
import itertools, select, sys, metastore
client = metastore.Client()
client.once("set-up", lambda: None)
client.queue("mail").put("hello")
for count in itertools.count(1):
    line = sys.stdin.readline() if select.select([sys.stdin], [], [], 0.1)[0] else ""
    if line.strip():
        client.close()
        client = metastore.Client(line)
    assert client.counter("web/count").add(1) == count, "a write was lost or repeated"
    if line:
        print("written", flush=True)
"""


ADMINISTRATOR = block("export METASTORE_").splitlines()[0] + "\n"


def try_run(machine: Machine, commands: str) -> subprocess.CompletedProcess[str]:
    command = [*machine.command(), "bash", "-ec", STAND_INS + commands]
    return subprocess.run(command, env=ENVIRONMENT, capture_output=True, text=True, timeout=LIMIT_S)


def run(machine: Machine, commands: str) -> str:
    """Runs the commands as root, and returns the last line of their output."""
    done = try_run(machine, commands)
    assert done.returncode == 0, done.stderr or done.stdout
    return done.stdout.strip().rpartition("\n")[2]


class Service:
    """Runs the installed unit of a machine in the same way as systemd."""

    def __init__(self, machine: Machine, stack: ExitStack) -> None:
        self._machine = machine
        self.log = machine.folder / "log"
        self.data_dir = machine.folder / "var/lib" / self._value("StateDirectory")
        self._notifications = stack.enter_context(notifications(machine.folder / "var/lib/notify"))
        self._notifications.path.chmod(0o666)
        self.start()
        stack.callback(self.kill)
        stack.callback(lambda: sys.stdout.write(self.log.read_text()))  # shown after a failure

    def _value(self, name: str) -> str:
        (value,) = systemctl.values(self._machine.folder, "metastore", name)
        return value

    def start(self) -> None:
        self.data_dir.mkdir(0o700)
        os.chown(self.data_dir, self._machine.user_id, self._machine.user_id)
        command = self._value("ExecStart").replace("/opt/metastore/bin", str(PROGRAMS)).split()
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(
                [*self._machine.command(self._value("User")), *command],
                env=ENVIRONMENT | {"NOTIFY_SOCKET": "/var/lib/notify"},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def wait_ready(self) -> None:
        self._notifications.next("READY", LIMIT_S)

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()


class Writer:
    """A program that has only a URL, and runs as another user on another machine."""

    def __init__(self, machine: Machine, url: str, stack: ExitStack) -> None:
        self._process = stack.enter_context(
            subprocess.Popen(
                [*machine.command(USER), sys.executable, "-c", WRITER],
                env=ENVIRONMENT | {"METASTORE_URL": url},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                bufsize=0,
            )
        )
        stack.callback(self._process.kill)

    def check(self, new_url: str = "") -> None:
        """Checks that the program still writes."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        assert self._process.poll() is None, self.last_words()
        self._process.stdin.write(f"{new_url}\n".encode())
        line = self._process.stdout.readline().decode()
        assert line == "written\n", line + self.last_words()

    def last_words(self) -> str:
        """Returns the remaining output of the program. Kills it if it does not fail by itself."""
        with suppress(subprocess.TimeoutExpired):
            self._process.wait(LIMIT_S)
        self._process.kill()
        assert self._process.stdout is not None
        return self._process.stdout.read().decode()


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as made:
        yield made


@pytest.fixture
def site(tmp_path: Path, stack: ExitStack) -> list[Machine]:
    """The machines of HOSTS after the installation."""
    net = stack.enter_context(network.Network(len(HOSTS)))
    made = []
    for name in HOSTS:
        made.append(Machine(name, HOSTS, net, tmp_path / name))
        stack.callback(made[-1].close)
        (tmp_path / name / "metastore").symlink_to(ROOT)
    return made


def wait_healthy(machine: Machine, voters_count: int) -> None:
    def is_healthy() -> bool:
        done = try_run(machine, block("metastore status") + "metastore member list")
        voters = re.findall(r" voter +member ", done.stdout)
        sys.stdout.write(done.stdout + done.stderr)
        return done.returncode == 0 and len(voters) == voters_count

    eventually("the cluster is healthy", is_healthy, LIMIT_S)


def test_the_unit_runs_the_command_of_the_guide() -> None:
    unit = (ROOT / "deploy/systemd/metastore.service").read_text()
    assert f"ExecStart=/opt/metastore/bin/{block('metastore serve')}" in unit


def test_a_cluster_is_set_up_and_changed_under_a_writer_that_sees_no_error(
    site: list[Machine], stack: ExitStack
) -> None:
    a, b, c, d, program = site
    run(a, block("secret create"))
    services = []
    for machine in (a, b, c):
        run(machine, block("--no-block"))
        services.append(Service(machine, stack))
    for service in services:
        service.wait_ready()
    old_url = run(a, block("--read config/"))
    assert re.fullmatch(r"metastore://[\w-]+@a,b,c", old_url)
    writer = Writer(program, old_url, stack)
    writer.check()
    scrape = "import urllib.request as r; print(r.urlopen('http://b:7005/metrics').read())"
    assert "etcd_server_has_leader 1" in run(program, f'{sys.executable} -c "{scrape}"')

    services[1].kill()
    shutil.rmtree(services[1].data_dir)
    services[1].start()
    services[1].wait_ready()
    wait_healthy(a, 3)
    writer.check()

    run(a, "scp -rp /etc/metastore d:/etc/")
    run(d, block("--join a"))
    services.append(Service(d, stack))
    services[3].wait_ready()
    wait_healthy(a, 4)
    writer.check()

    run(a, "cp -p /etc/metastore/secret stolen")
    new_url = run(a, ADMINISTRATOR + block("secret rotate"))
    wait_healthy(a, 4)
    writer.check()
    writer.check(new_url)
    run(a, block("secret finish"))
    wait_healthy(a, 4)
    writer.check()
    for old in (f"METASTORE_URL={old_url}", "METASTORE_SECRET_FILE=stolen METASTORE_ENDPOINTS=a"):
        refused = try_run(a, f"{old} metastore --timeout 1 get web/count")
        assert (refused.returncode, "has a different secret" in refused.stderr) == (3, True)
    writer.check()

    run(a, ADMINISTRATOR + block("token revoke"))
    failure = writer.last_words()
    assert "PermissionDenied" in failure
    shown = failure + "".join(service.log.read_text() for service in services)
    assert not any(url[20:50] in shown for url in (old_url, new_url))
