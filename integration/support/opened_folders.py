"""Folders of `metastore.open`, and programs that use them. Nothing runs after the test."""

import json
import os
import re
import shutil
import socket
import subprocess
import sys
import textwrap
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import psutil

import metastore
from integration.support.node_changes import PutOfNextRelease
from metastore.embedded.control_socket import Reader
from metastore.embedded.messages import CONTROL_PROTOCOL_VERSION, Message
from metastore.embedded.spawning import LAUNCHER
from metastore.testing.ports import free_ports
from metastore.testing.waiting import eventually
from metastore.transport.protocol.schema import code_of
from metastore.transport.protocol.versions import CLUSTER_VERSION_MAX


def nodes_below(path: Path) -> list[psutil.Process]:
    """Returns the processes of the nodes whose folders are this path, or are inside it."""
    found = []
    began = psutil.Process().create_time()  # psutil remembers these times, but no command lines
    for process in psutil.process_iter():
        with suppress(psutil.Error):
            words = process.cmdline() if process.create_time() >= began else []
            if words[4:5] == [LAUNCHER] and Path(words[5]).is_relative_to(path):
                found.append(process)
    return found


def node_of(folder: Path) -> psutil.Process:
    """Waits until exactly one process runs the node of the folder."""

    def only() -> psutil.Process | None:
        found = nodes_below(folder)
        return found[0] if len(found) == 1 else None

    return eventually(f"one node runs in {folder}", only)


def kill_nodes_below(path: Path) -> None:
    """Their users must have ended before."""

    def none_is_left() -> bool:
        # A node forks at its start, so one search can miss both the parent and the child.
        found = nodes_below(path) or nodes_below(path)
        for process in found:
            with suppress(psutil.NoSuchProcess):
                process.kill()
        return not found

    eventually("the nodes have ended", none_is_left)


def other_release(path: Path, version: str) -> None:
    """Creates a directory for PYTHONPATH, in which this package has another version."""
    (package := path / "metastore").mkdir(parents=True)
    for entry in Path(metastore.__file__).parent.iterdir():
        if entry.name == "__init__.py":
            text = entry.read_text().replace(f'"{metastore.__version__}"', f'"{version}"')
            (package / entry.name).write_text(text)
        elif entry.name != "__pycache__":
            (package / entry.name).symlink_to(entry)


def next_release(path: Path) -> dict[str, str]:
    """Creates version 99.0 of this package, for which `ops.hit` is a new operation. Returns the
    environment of a process that uses it."""
    package = path / "metastore"
    ignored = shutil.ignore_patterns("tests")
    shutil.copytree(Path(metastore.__file__).parent, package, ignore=ignored)
    version = CLUSTER_VERSION_MAX + 1
    for name, pattern, replacement in (
        ("__init__.py", r'__version__ = ".*"', '__version__ = "99.0"'),
        ("transport/protocol/versions.py", r"(CLUSTER_VERSION_MAX =) \d+", rf"\1 {version}"),
        (
            "transport/protocol/operations.py",
            r"(?s)(class Hit\(.*?tag=)\d+(.*?result_type = HitOk)",
            rf"\g<1>{code_of(PutOfNextRelease)}\2\n    cluster_version = {version}",
        ),
    ):
        text, count = re.subn(pattern, replacement, (package / name).read_text())
        assert count == 1, name
        (package / name).write_text(text)
    return os.environ | {"PYTHONPATH": str(path)}


def control_line(kind: str, **fields: object) -> bytes:
    """Returns a control message that this release need not be able to create."""
    message = {"protocol": CONTROL_PROTOCOL_VERSION, "kind": kind, **fields}
    return json.dumps(message).encode() + b"\n"


def messages_of(connection: socket.socket) -> Iterator[Message]:
    """Yields the control messages until the connection ends. Raises the errors of `Reader`."""
    reader = Reader(connection)
    while (messages := reader.read_or_none()) is not None:
        yield from messages


def free_address() -> str:
    """Returns an address for the node of a folder."""
    return "127.0.0.1:" + "+".join(map(str, free_ports(4)))


class Programs:
    """Opens folders below `root`, in this process and in others."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.folder = root / "data"
        self._stack = ExitStack()
        self._stack.callback(kill_nodes_below, root)

    def open(self, name: str = "data", **options: Any) -> metastore.Client:
        options.setdefault("timeout_s", 30)
        return self._stack.enter_context(metastore.open(self.root / name, **options))

    def start(self, code: str, variables: Mapping[str, str] | None = None) -> subprocess.Popen[str]:
        """Runs Python code in `root`. Its standard input and output are pipes."""
        command = [sys.executable, "-u", "-c", textwrap.dedent(code)]
        return self.start_command(command, variables)

    def start_command(
        self, command: list[str], variables: Mapping[str, str] | None = None
    ) -> subprocess.Popen[str]:
        pipe = subprocess.PIPE
        process = subprocess.Popen(
            command, cwd=self.root, env=variables, stdin=pipe, stdout=pipe, text=True
        )
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        return process

    def command(self, *arguments: object, name: str = "data") -> subprocess.CompletedProcess[str]:
        """Runs `metastore --dir NAME` with the arguments."""
        return subprocess.run(
            self.command_line(*arguments, name=name), cwd=self.root, capture_output=True, text=True
        )

    def command_line(self, *arguments: object, name: str = "data") -> list[str]:
        main = [sys.executable, "-m", "metastore.cli.main"]
        return [*main, "--dir", name, *map(str, arguments)]

    def close(self) -> None:
        self._stack.close()


def next_line(process: subprocess.Popen[str]) -> str:
    assert process.stdout is not None
    return process.stdout.readline().strip()
