"""The tutorial works as it is written: each program, each command and its output."""

import os
import re
import shlex
import shutil
import socket
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

import pytest

from integration import ROOT
from integration.support.opened_folders import Programs
from integration.support.terminals import Terminals, blocks
from metastore.testing.ports import LOOPBACK
from metastore.testing.waiting import eventually

PAGE = (ROOT / "docs/python/tutorial.md").read_text("utf-8")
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
    for name, module in (("python", ""), ("metastore", "-m metastore.cli.main")):
        (commands / name).write_text(f'#!/bin/sh\nexec {python} {module} "$@"\n')
        (commands / name).chmod(0o755)
    return os.environ | {"PATH": f"{commands}:{os.environ['PATH']}"}


def test_a_reader_of_the_tutorial_sees_the_documented_output(
    programs: Programs, environment: Mapping[str, str]
) -> None:
    """Only the ports differ, because another cluster may run on this machine."""

    def has_three_voters() -> bool:
        status = programs.command("status", name="one/data")
        return status.returncode == 0 and status.stdout.count(" voter ") == 3

    base = free_base_port()
    page = re.sub(r"\b70[01]\d\b", lambda port: str(int(port[0]) - 7001 + base), PAGE)
    shutil.copy(ROOT / "examples/tutorial/app.py", programs.root)
    with Terminals(programs.root, environment) as terminals:
        for language, title, content in blocks(page):
            if "one/data status" in content:  # "after a few seconds"
                eventually("the cluster has grown", has_three_voters)
            if language == "console":
                terminals.follow(title, content)
        lines = [*terminals.lines("First terminal"), *terminals.lines("Second terminal")]
    assert lines.count("set up") == 1
    numbers = re.findall(r"report (\d+)", "\n".join(lines))
    assert len(set(numbers)) == len(numbers), "a report number was repeated"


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
