"""Containers that share a volume, made of Linux namespaces. Needs root; see `why_not`.

Each container has its own network, processes and mounts. Killing it kills all of its processes.
"""

import ast
import functools
import os
import shlex
import shutil
import socket
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import psutil

from integration.support.hardware.machines import mounts

# Runs each line of its input, and prints the value or the exception.
INTERPRETER = """
import os, sys, metastore
folder = sys.argv[1]
for line in sys.stdin:
    *statements, expression = line.strip().split(";; ")
    try:
        exec("\\n".join(statements))
        print(repr(eval(expression)), flush=True)
    except Exception as error:
        print(repr(f"{type(error).__name__}: {error}"), flush=True)
"""
_UNSHARE = ["unshare", "--net", "--pid", "--mount-proc", "--fork", "--kill-child"]


@functools.cache
def why_not() -> str:
    """Returns why no containers can be created here, or "" if they can."""
    if missing := [name for name in ("unshare", "setpriv", "ip") if not shutil.which(name)]:
        return f"there is no `{missing[0]}` (Debian: util-linux, iproute2)"
    is_allowed = not subprocess.run([*_UNSHARE, "true"], capture_output=True).returncode
    return "" if is_allowed and os.geteuid() == 0 else "needs root"


def sees_across_pid_namespaces() -> bool:
    """Returns whether the kernel has SO_PEERPIDFD."""
    one, other = socket.socketpair()
    with one, other, suppress(OSError):
        os.close(one.getsockopt(socket.SOL_SOCKET, 77))
        return True
    return False


class Container:
    """One running container. `process` has its standard input and output."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self.process = process

    def send(self, *code: str) -> None:
        """Gives statements and a last expression to INTERPRETER, without waiting."""
        print(";; ".join(code), file=self.process.stdin, flush=True)

    def result(self) -> Any:
        """Returns the value of the next expression, or the class and the text of its error."""
        assert self.process.stdout is not None
        return ast.literal_eval(self.process.stdout.readline())

    def run(self, *code: str) -> Any:
        self.send(*code)
        return self.result()

    def open(self) -> Container:
        """Opens the volume as `store`."""
        assert self.run("store = metastore.open(folder, timeout_s=60)", "0") == 0
        return self

    def processes(self) -> list[psutil.Process]:
        """Returns the processes inside, beginning with the one that has the id 1 there."""
        return psutil.Process(self.process.pid).children(recursive=True)

    def pause(self) -> None:
        paused: set[psutil.Process] = set()
        while running := set(self.processes()) - paused:  # one of them may have just forked
            for process in running:
                with suppress(psutil.NoSuchProcess):
                    process.suspend()
            paused |= running

    def resume(self) -> None:
        for process in self.processes():
            with suppress(psutil.NoSuchProcess):
                process.resume()

    def kill(self) -> None:
        """Returns when all processes have ended."""
        if self.process.poll() is None:
            with suppress(psutil.NoSuchProcess):
                (self.processes() or [psutil.Process(self.process.pid)])[0].kill()
            self.process.wait()


class Volume:
    """A directory, and the containers that have mounted it. Root owns it at first."""

    interpreter = (sys.executable, "-c", INTERPRETER)

    def __init__(self, root: Path) -> None:
        self.root = root
        self.path = root / "volume"
        self.path.mkdir()
        self._stack = ExitStack()

    def set_access(self, owner: int, group: int, mode: int) -> None:
        os.chown(self.path, owner, group)
        self.path.chmod(mode)

    def start(
        self,
        command: Sequence[str] = interpreter,
        *,
        user: int = 0,
        groups: Sequence[int] = (),
        variables: Mapping[str, str] | None = None,
        mounted: Mapping[str, Path] | None = None,
    ) -> Container:
        """Starts a container whose working directory is /mnt. `mounted` has the directories below
        it. Without `mounted`, the volume has another path in each container, which becomes the last
        argument of the command. The primary group is the first of `groups`, or else `user`."""
        own = Path(tempfile.mkdtemp(prefix="container-", dir=self.root))
        if mounted is None:
            mounted, command = {own.name: self.path}, [*command, f"/mnt/{own.name}"]
        script = ["ip link set lo up", "mount -t tmpfs -o mode=755 none /mnt"]
        for name, path in mounted.items():
            script += [
                f"mkdir -p /mnt/{name}",
                f"mount --bind {shlex.quote(str(path))} /mnt/{name}",
            ]
        script += [*mounts(()), "cd /mnt", '"$@"', "exit"]  # the shell stays, as process 1
        listed = ",".join(map(str, groups or [user]))
        ids = [f"--reuid={user}", f"--regid={listed.partition(',')[0]}", f"--groups={listed}"]
        process = subprocess.Popen(
            [*_UNSHARE, "sh", "-ec", "\n".join(script), "sh", "setpriv", *ids, *command],
            cwd=own,
            env=os.environ | {"HOME": "/tmp"} | dict(variables or {}),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        self._stack.enter_context(process)
        container = Container(process)
        self._stack.callback(container.kill)
        return container

    def close(self) -> None:
        self._stack.close()
