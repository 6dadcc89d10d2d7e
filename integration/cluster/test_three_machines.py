"""Sets up the cluster of the guide for three machines, with the commands and files of the guide.

Three loopback addresses and three folders replace the machines.
"""

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path

from node_processes import eventually, own_host
from operator_tools.service_notifications import notifications

ROOT = Path(__file__).resolve().parents[2]
PAGE = ROOT / "docs" / "guide" / "three-machines.md"
UNIT = "etc/systemd/system/metastore.service"
START_S_MAX = 60
NODES = (1, 2, 3)


class Machine:
    """Replaces the addresses of the page by loopback addresses, and its paths by paths in a folder
    of the test.
    """

    def __init__(self, number: int, folder: Path) -> None:
        self.number = number
        self.folder = folder
        for path in ("etc/metastore", "etc/systemd/system", "var/lib/metastore"):
            (folder / path).mkdir(parents=True)

    def text(self, page_text: str) -> str:
        text = re.sub(r"\b10\.0\.0\.(\d)", lambda found: own_host(int(found[1])), page_text)
        text = text.replace("/opt/metastore/bin", str(Path(sys.executable).parent))
        for path in ("/etc/", "/var/lib/"):
            text = re.sub(rf"(?<![\w./]){path}", f"{self.folder}{path}", text)
        return text.replace("node_id = 1\n", f"node_id = {self.number}\n")

    def run(self, page_text: str) -> str:
        """Runs the commands and returns their output."""
        done = self.try_run(page_text)
        assert done.returncode == 0, done.stderr or done.stdout
        return done.stdout

    def try_run(self, page_text: str) -> "subprocess.CompletedProcess[str]":
        """Runs the commands until one of them fails."""
        return subprocess.run(
            ["bash", "-e", "-c", self.text(page_text)],
            cwd=self.folder.parent,
            env={k: v for k, v in os.environ.items() if not k.startswith("METASTORE")},
            capture_output=True,
            text=True,
            timeout=60,
        )

    def write(self, path: str, page_text: str) -> Path:
        file = Path(self.text(path))
        file.write_text(self.text(page_text))
        return file


def files(page: str) -> Mapping[str, str]:
    """Returns the path and text of each file that the reader of the page must write."""
    pattern = r"Write (?:[^`]*)`(/etc/[^`]+)`(?:(?!```).)*```toml\n(.*?)```"
    return dict(re.findall(pattern, page, re.DOTALL))


def commands(page: str, with_word: str) -> str:
    """Returns the block of shell commands that contains this text."""
    (found,) = (b for b in re.findall(r"```sh\n(.*?)```", page, re.DOTALL) if with_word in b)
    return str(found)


class Service:
    """Starts the service of a unit file in the same way as systemd."""

    def __init__(self, machine: Machine, stack: ExitStack) -> None:
        unit = machine.text((machine.folder / UNIT).read_text())
        (self._command,) = re.findall("^ExecStart=(.*)$", unit, re.MULTILINE)
        self._notifications = stack.enter_context(notifications(machine.folder / "notify"))
        self._log = machine.folder / "log"
        self._process = self._start()
        stack.callback(lambda: self._process.wait())
        stack.callback(lambda: self._process.kill())

    def _start(self) -> subprocess.Popen[bytes]:
        with self._log.open("ab") as log:
            return subprocess.Popen(
                self._command.split(),
                env={
                    "NOTIFY_SOCKET": str(self._notifications.path),
                    "PATH": os.environ["PATH"],
                },
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def restart(self) -> None:
        self._process.terminate()
        assert self._process.wait(START_S_MAX) == 0
        self._process = self._start()
        self.wait_ready()

    def wait_ready(self) -> None:
        try:
            self._notifications.next("READY", START_S_MAX)
        except TimeoutError:
            raise AssertionError(f"no READY=1; the log:\n{self._log.read_text()}") from None


def wait_healthy(machine: Machine, page_text: str) -> None:
    """Waits until `metastore status` succeeds. A node is ready when it knows the leader. The leader
    may hear the node only a moment later."""
    eventually(
        "the cluster is healthy", lambda: machine.try_run(page_text).returncode == 0, START_S_MAX
    )


def test_three_machines_are_set_up_by_the_commands_of_the_guide(tmp_path: Path) -> None:
    page = PAGE.read_text("utf-8")
    machines = [Machine(number, tmp_path / f"machine-{number}") for number in NODES]
    machines[0].run(commands(page, "secret create"))
    for machine in machines[1:]:
        shutil.copy(machines[0].folder / "etc/metastore/secret", machine.folder / "etc/metastore")
    (tmp_path / "metastore").symlink_to(ROOT)
    with ExitStack() as stack:
        services = []
        for machine in machines:
            for path, text in files(page).items():
                machine.write(path, text)
            machine.run(commands(page, "metastore.service").splitlines()[0])
            services.append(Service(machine, stack))
        for service in services:
            service.wait_ready()
        wait_healthy(machines[0], commands(page, "metastore put greeting"))
        output = machines[0].run(commands(page, "metastore put greeting"))
        assert output.endswith("\nhello\n")
        (join,) = re.findall(r"```toml\n(join = .*?)```", page, re.DOTALL)
        for machine, service in zip(machines, services, strict=True):
            settings = machine.folder / "etc/metastore/metastore.toml"
            settings.write_text(machine.text(join) + settings.read_text())
            service.restart()
        wait_healthy(machines[0], commands(page, "metastore put greeting"))
        output = machines[0].run(commands(page, "metastore put greeting"))
    assert output.endswith("\nhello\n")
