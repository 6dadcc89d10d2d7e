"""Starts nodes as forks of a process that has imported their modules.

The imports take most of the processor time of a node that lives for one test. Unlike a child of
multiprocessing, a fork from here ends like any Python program, with the same exit code.
"""

import gc
import json
import os
import runpy
import subprocess
import sys
import threading
import time
from collections.abc import Mapping, Sequence
from functools import cache
from importlib import import_module
from itertools import count
from pathlib import Path
from typing import Any

from metastore.base.private_files import opener
from metastore.cli.local.processes import LoggedProcess

PRELOADED = ("node.process", "node.runtime.loop", "node.runtime.system_environment")
PRELOADED += ("engines.memory.store", "engines.memory.wal", "engines.rocksdb.store")
READ_AT_START = ("PYTHON", "LD_", "LC_", "LANG", "TZ")  # variables that a fork would not notice
_asking = threading.Lock()
_numbers = count()


def start(command: Sequence[str], log_path: Path, env: Mapping[str, str]) -> LoggedProcess:
    """Replaces LoggedProcess. A node that runs under another program is not forked."""
    program, *arguments = (word for word in command if word != "-P")
    if program != sys.executable or not arguments[0].endswith(("-m", "faulty_node.py")):
        return LoggedProcess(command, log_path, env=env)
    variables = {name: text for name, text in env.items() if name.startswith(READ_AT_START)}
    server = _server(command[command.index("--node-id") + 1], **variables)
    return _Fork(server, arguments, log_path, dict(env))


@cache
def _server(node_id: str, **env: str) -> "subprocess.Popen[str]":
    """Each node id has its own server, so the replicas of a cluster differ in their hash seeds."""
    pipes: Any = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    return subprocess.Popen([sys.executable, __file__], env=env, process_group=0, **pipes)


class _Fork(LoggedProcess):
    def __init__(self, server: Any, arguments: list[str], log_path: Path, env: object) -> None:
        self._server, self.log_path, self.returncode = server, log_path, None
        with open(log_path, "ab", opener=opener) as log:
            self.log_start = log.tell()
        os.umask(umask := os.umask(0o077))
        self.pid = self._ask([arguments, log_path, env, os.getcwd(), umask])

    def poll(self) -> int | None:
        if self.returncode is None:
            self.returncode = self._ask(self.pid)
        return self.returncode

    def wait(self, timeout: float) -> int:
        deadline_s = time.monotonic() + timeout
        while self.poll() is None:
            if time.monotonic() > deadline_s:
                raise subprocess.TimeoutExpired("a node", timeout)
            time.sleep(0.005)
        return self.returncode

    def _ask(self, request: object) -> Any:
        with _asking:
            number = next(_numbers)  # a call that was interrupted has left its reply in the pipe
            _send(self._server.stdin, number, request)
            return next(reply for n, reply in map(json.loads, self._server.stdout) if n == number)


def _send(pipe: Any, *message: object) -> None:
    print(json.dumps(message, default=str), file=pipe, flush=True)


def serve() -> list[Any]:
    """Replies to a process id with its exit code, and to the arguments of `run` with a new process
    id. Returns these arguments in the new process. The server exits at the end of its input."""
    codes: dict[int, int | None] = {}
    for number, request in map(json.loads, sys.stdin):
        if isinstance(request, int):
            if codes[request] is None and (ended := os.waitpid(request, os.WNOHANG))[0]:
                codes[request] = os.waitstatus_to_exitcode(ended[1])
            _send(sys.stdout, number, codes[request])
        elif pid := os.fork():
            codes[pid] = None
        else:
            # Not a session: Linux shares the processors evenly between sessions, despite `nice`.
            os.setpgid(0, 0)
            _send(sys.stdout, number, os.getpid())
            return request
    sys.exit()


def run(arguments: list[str], log_path: str, env: dict[str, str], folder: str, umask: int) -> None:
    os.umask(umask)
    os.chdir(folder)
    os.environ.clear()
    os.environ.update(env)
    with open(os.devnull) as nothing, open(log_path, "a") as log:
        for descriptor, file in enumerate((nothing, log, log)):
            os.dup2(file.fileno(), descriptor)
    is_module = arguments[0] == "-m"
    sys.argv = arguments[is_module:]
    (runpy.run_module if is_module else runpy.run_path)(sys.argv[0], run_name="__main__")


if __name__ == "__main__":
    gc.disable()  # a node enables it after its start
    for name in PRELOADED:
        import_module(f"metastore.{name}")
    gc.freeze()
    run(*serve())
