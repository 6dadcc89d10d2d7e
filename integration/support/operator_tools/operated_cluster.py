"""A cluster as the pages in docs/operations describe it: one service on each machine.

Folders and loopback addresses replace the machines 10.0.0.1, 10.0.0.2 and so on. Their settings are
in a file, and they have no secret. The console examples of a page contain the prompts of several
machines: `node2#` is root on the machine of node 2, and `ops$` is the machine
from which the cluster is administered.
"""

import os
import re
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from operator_tools import systemctl

ROOT = Path(__file__).resolve().parents[3]
UNITS = ROOT / "deploy" / "systemd"
NODES = (1, 2, 3)
COMMAND_S_MAX = 120
SETTINGS = """node_id = {}
cluster_id = "shop"
data_dir = "/var/lib/metastore"
members = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
"""
SERVE = "metastore serve --config /etc/metastore/metastore.toml"
_PROMPT = re.compile(r"^(ops\$|node[0-9]#) (.*)$")
_PATHS = re.compile(r"(?<![\w./-])(/etc|/var/lib)\b")


@dataclass
class Step:
    """One command of a page, and the lines that the page shows as its output."""

    line: int
    machine: str  # "ops" or "node1"
    command: str
    output: list[str] = field(default_factory=list)

    def is_incomplete(self) -> bool:
        """Returns whether the command continues in the next line, also as text up to END."""
        is_document = "<<END" in self.command and not self.command.endswith("\nEND")
        return is_document or self.command.endswith("\\")


def steps_of(page: Path) -> Iterator[Step]:
    """Yields the commands of all console examples."""
    is_inside, step, indent = False, None, ""
    for number, indented in enumerate(page.read_text("utf-8").splitlines(), 1):
        if indented.lstrip().startswith("```"):
            indent = indented.partition("`")[0]
        line = indented.removeprefix(indent)
        if line.startswith("```"):
            if step is not None:
                yield step
            is_inside, step = line == "```console", None
        elif is_inside:
            if found := _PROMPT.match(line):
                if step is not None:
                    yield step
                step = Step(number, found[1][:-1], found[2])
            elif step is not None and step.is_incomplete():
                step.command += f"\n{line}"
            elif step is not None:
                step.output.append(line)


class OperatedCluster:
    """Three machines with a node, and a fourth one on which nothing is installed yet.

    `subnet` is the third number of the loopback addresses. Tests that run at the same time need
    different ones."""

    def __init__(self, folder: Path, subnet: int) -> None:
        self.folder = folder
        self._hosts = f"127.0.{subnet}."
        self.around: dict[str, Sequence[str]] = {}  # a command prefix by machine
        for number in (*NODES, 4):
            self._install(number)
        self.machine("ops").mkdir()

    @property
    def endpoints(self) -> list[str]:
        return [f"{self._hosts}{number}" for number in NODES]

    def machine(self, name: str) -> Path:
        return self.folder / name

    def text(self, page_text: str, machine: str) -> str:
        """Replaces the addresses and paths of the pages by those of the test."""
        text = page_text.replace("10.0.0.", self._hosts)
        text = text.replace("/opt/metastore/bin", str(Path(sys.executable).parent))
        return _PATHS.sub(rf"{self.machine(machine)}\1", text)

    def _install(self, number: int) -> None:
        name = f"node{number}"
        folder = self.machine(name)
        for path in ("etc/metastore", "etc/systemd/system", "var/lib/metastore", "bin"):
            (folder / path).mkdir(parents=True)
        if number in NODES:
            text = SETTINGS.format(number)
            (folder / "etc/metastore/metastore.toml").write_text(self.text(text, name))
        for unit in UNITS.glob("*.service"):
            text = re.sub("metastore serve .*", SERVE, unit.read_text())
            (folder / systemctl.UNITS / unit.name).write_text(self.text(text, name))
        python = ["env", f"PYTHONPATH={Path(__file__).parents[1]}", sys.executable]
        stand_in = shlex.join([*python, "-m", systemctl.__name__, str(folder)])
        self._add_program(name, "systemctl", f'exec {stand_in} "$@"')
        self._add_program(name, "journalctl", f"tail -n 1 {shlex.quote(str(folder / 'log'))}")
        self._add_program(name, "chown", "exit 0")

    def _add_program(self, machine: str, name: str, script: str) -> None:
        program = self.machine(machine) / "bin" / name
        program.write_text(f"#!/bin/sh\n{script}\n")
        program.chmod(0o755)

    def run(self, machine: str, command: str) -> list[str]:
        """Runs a command of a page and returns what it prints. A last line shows an exit code other
        than 0."""
        path = (self.machine(machine) / "bin", Path(sys.executable).parent, os.environ["PATH"])
        done = subprocess.run(
            [*self.around.get(machine, ()), "bash", "-c", self.text(command, machine)],
            cwd=self.machine(machine),
            env={
                "METASTORE_ENDPOINTS": ",".join(self.endpoints),
                "PATH": ":".join(map(str, path)),
                "COLUMNS": "200",
            },
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=COMMAND_S_MAX,
        )
        output = done.stdout.replace(self._hosts, "10.0.0.")
        output = output.replace(str(self.machine(machine)), "")
        code = [f"[exit code {done.returncode}]"] if done.returncode else []
        return [*(line.rstrip() for line in output.splitlines()), *code]

    def start(self) -> None:
        starting = [
            subprocess.Popen(
                [
                    *self.around.get(f"node{number}", ()),
                    str(self.machine(f"node{number}") / "bin" / "systemctl"),
                    "start",
                    "metastore",
                ]
            )
            for number in NODES
        ]
        assert [process.wait() for process in starting] == [0] * len(NODES)

    def kill(self) -> None:
        for number in (*NODES, 4):
            systemctl.stop(self.machine(f"node{number}"), signal.SIGKILL)


@contextmanager
def operated_cluster(cluster: OperatedCluster) -> Iterator[OperatedCluster]:
    """Starts the nodes 1 to 3, and kills all nodes at the end."""
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.kill()
