"""The tutorial works as it is written: each program, each command and its output."""

import os
import re
import shlex
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest
from operator_tools.terminals import Terminals, blocks

from metastore.client.command.local import layout, processes
from metastore.testing.ports import LOOPBACK

ROOT = Path(__file__).resolve().parents[2]
PAGE = (ROOT / "docs" / "guide" / "tutorial.md").read_text("utf-8")
PORTS = 12  # of three nodes


def free_base_port() -> int:
    """Returns the first of 12 consecutive free ports. Other tests take their ports at random, but
    only above 10000."""
    bases = range(9_000, 10_000 - PORTS, PORTS)
    return next(base for base in bases if all(map(is_free, range(base, base + PORTS))))


def is_free(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((LOOPBACK, port)) != 0


@pytest.fixture
def environment(tmp_path: Path) -> Mapping[str, str]:
    """The commands `python` and `metastore` of this interpreter."""
    commands = tmp_path / "commands"
    commands.mkdir()
    python = shlex.quote(sys.executable)
    for name, module in (("python", ""), ("metastore", "-m metastore.client.command.main")):
        (commands / name).write_text(f'#!/bin/sh\nexec {python} {module} "$@"\n')
        (commands / name).chmod(0o755)
    return os.environ | {"PATH": f"{commands}:{os.environ['PATH']}"}


@pytest.fixture
def folder(tmp_path: Path) -> Iterator[Path]:
    """The folder in which the reader works. Ends the nodes if the test fails before they stop."""
    yield tmp_path
    left = layout.read(tmp_path / "cluster")
    if left is not None:
        processes.stop(left.nodes)


def test_a_reader_of_the_tutorial_sees_the_documented_output(
    folder: Path, environment: Mapping[str, str]
) -> None:
    """Only the ports differ, because another cluster may run on this machine."""
    base = free_base_port()
    page = re.sub(r"\b70[01]\d\b", lambda port: str(int(port[0]) - 7001 + base), PAGE)
    (endpoints,) = re.findall(r"^export METASTORE_ENDPOINTS=(.*)$", page, re.MULTILINE)
    with Terminals(folder, {**environment, "METASTORE_ENDPOINTS": endpoints}) as terminals:
        for language, title, content in blocks(page):
            if language == "python":
                (folder / title).write_text(content)
            elif language == "console":
                terminals.follow(title, content)
        output = "\n".join(terminals.lines("First terminal"))
    numbers = [int(number) for number in re.findall(r"ann writes report (\d+)", output)]
    assert numbers == list(range(1, len(numbers) + 1))


@pytest.mark.long
def test_the_commands_of_the_tutorial_install_the_package(tmp_path: Path) -> None:
    """The commands run in a copy of the repository, because pip writes to the folder."""
    copy = tmp_path / "repository"
    ignored = shutil.ignore_patterns(".*", "build", "__pycache__", "*.egg-info")
    shutil.copytree(ROOT, copy, ignore=ignored)
    install, activate = (text for language, _, text in blocks(PAGE) if language == "sh")
    script = f"set -e\n{install}{activate}metastore --version\npython -c 'import metastore'\n"
    done = subprocess.run(
        ["bash", "-c", script],
        cwd=copy,
        env={k: v for k, v in os.environ.items() if k != "PYTHONPATH"} | {"HOME": str(tmp_path)},
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stderr
    assert "0." in done.stdout
