"""The cluster of docs/operations/three-machines.md, for the commands of the pages for operators.

Each machine has its own name, network, users, /etc and /var/lib, so the commands run unchanged.
Only scp and the programs of systemd are replaced. In the console examples of a page, `b#` is the
prompt of root on the machine b, and `ops$` that of the machine from which the cluster is
administered.
"""

import os
import re
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path

from integration import module_command
from integration.support import systemctl
from integration.support.hardware.machines import ROOT, Machine
from integration.support.hardware.network import Network
from metastore.testing.waiting import eventually

GUIDE = ROOT / "docs/operations/three-machines.md"
HOSTS = {"a": 1, "b": 2, "c": 3, "d": 4, "ops": 5}
COMMAND_S_MAX = 120
_PROMPT = re.compile(r"^(ops\$|[a-d]#) (.*)$")


@dataclass
class Step:
    """One command of a page, and the lines that the page shows as its output."""

    line: int
    machine: str  # a name in HOSTS
    command: str
    output: list[str] = field(default_factory=list)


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
            elif step is not None and step.command.endswith("\\"):
                step.command += f"\n{line}"
            elif step is not None:
                step.output.append(line)


def guide_block(text: str) -> str:
    """Returns the block of commands in the guide that contains this text."""
    blocks = re.findall(r"```\w+\n(.*?)```", GUIDE.read_text("utf-8"), re.DOTALL)
    (found,) = (block for block in blocks if text in block)
    return str(found)


class OperatedCluster:
    """The machines of HOSTS after the installation. `stack` ends all their processes."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        programs = folder / "bin"
        path = (programs, Path(sys.executable).parent, os.environ["PATH"])
        self.environment = {"PATH": ":".join(map(str, path)), "COLUMNS": "200"}
        _write_stand_ins(programs)
        network = stack.enter_context(Network(len(HOSTS)))
        self.machines: dict[str, Machine] = {}
        for name in HOSTS:
            machine = self.machines[name] = Machine(name, HOSTS, network, folder / name)
            stack.callback(machine.close)
            stack.callback(systemctl.stop, machine.folder, signal.SIGKILL)
            (machine.folder / "metastore").symlink_to(ROOT)
            log = machine.folder / "log"
            log.touch()
            stack.callback(_show, log)

    def set_up(self) -> None:
        """Follows the guide up to the start of the nodes."""
        self.check("a", guide_block("secret create") + "scp -rp /etc/metastore ops:/etc/")
        for name in "abc":
            self.check(name, guide_block("--no-block"))
        self.wait_for("healthy: node . is the leader, all 3 members")

    def run(self, machine: str, command: str, user: str = "root") -> list[str]:
        """Runs a command of a page and returns what it prints. A last line shows an exit code other
        than 0."""
        if machine == "ops":
            command = f"{guide_block('export METASTORE_').splitlines()[0]}\n{command}"
        done = subprocess.run(
            [*self.machines[machine].command(user), "bash", "-ec", command],
            env=self.environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=COMMAND_S_MAX,
        )
        code = [f"[exit code {done.returncode}]"] if done.returncode else []
        return [*(line.rstrip() for line in done.stdout.splitlines()), *code]

    def check(self, machine: str, command: str, user: str = "root") -> str:
        """Runs a command that must succeed, and returns what it prints."""
        output = "\n".join(self.run(machine, command, user))
        assert "[exit code" not in output, f"{command}:\n{output}"
        return output

    def wait_for(self, pattern: str, before: str = ":") -> None:
        """Repeats the command `before` and `metastore status` until the output has the pattern."""

        def is_found() -> bool:
            output = "\n".join(self.run("ops", f"{before}; metastore status"))
            sys.stdout.write(f"{output}\n")  # pytest shows it after a failure
            return re.search(pattern, output) is not None

        eventually(f"the status shows {pattern!r}", is_found, COMMAND_S_MAX / 2)


def _show(log: Path) -> None:
    sys.stdout.write(f"{log}:\n{log.read_text()}")


def _write_stand_ins(programs: Path) -> None:
    """The folder of each machine is beside `programs`, and is the working directory of root."""
    scripts = {
        "systemctl": f'exec {shlex.join(module_command(systemctl.__name__))} "$PWD" "$@"',
        # With --unit, the last line after an exit would be a message of systemd itself.
        "journalctl": '[ "$1 $2" = "--identifier metastore" ] && tail -n 1 log',
        "scp": r"""cp -r --preserve=mode $(echo "$2 $3" | sed -E 's,(\w+):,../\1,g')""",
    }
    programs.mkdir()
    for name, script in scripts.items():
        (programs / name).write_text(f"#!/bin/sh\n{script}\n")
        (programs / name).chmod(0o755)
