"""Runs a node in a child process, for programs in which a thread cannot do it.

With gevent or eventlet, threads are greenlets. Each sync of the node would then stop the program,
and a fork would copy the running node. RocksDB joins its threads when a process exits, so each
forked child of a program that has used RocksDB would crash or hang there.

The two processes exchange lines through the standard streams of the child. The program sends the
settings as JSON, and later `status` or `stop`. The child sends JSON lists. If its input ends, the
child exits at once, as a thread would end with its program.
"""

import json
import logging
import os
import signal
import subprocess
import sys
import threading
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import astuple
from io import FileIO
from queue import Queue
from typing import IO, TYPE_CHECKING, Any

from metastore.client import errors
from metastore.client.embedding import forks
from metastore.client.embedding.in_thread import ThreadRunner
from metastore.client.embedding.runner import public_errors, settings_of

if TYPE_CHECKING:
    from metastore.engines.contract import RaftStatus


class ProcessRunner:
    """Implements runner.Runner."""

    def __init__(self, arguments: Mapping[str, Any]) -> None:
        """`arguments` are the settings as the caller of Node gave them, with absolute paths."""
        self._arguments = arguments
        self._requests: IO[bytes] | None = None
        self._pipes: list[IO[bytes]] = []
        self._must_stop = False
        self._has_ended = False
        self._process_id = os.getpid()
        self._status_waiters: deque[Queue[list[Any] | None]] = deque()

    def run(self, on_open: Callable[[str], None]) -> None:
        level = logging.getLogger("metastore.node").getEffectiveLevel()
        # The reading end stays open here, too, so that a request to a child that has ended is no
        # error. eventlet would repeat such a write without end.
        reader, writer = os.pipe()
        with FileIO(reader), FileIO(writer, "w") as requests:
            self._pipes.append(requests)
            requests.write(json.dumps(self._arguments, default=os.fspath).encode() + b"\n")
            process = subprocess.Popen(
                [sys.executable, "-P", "-m", __name__, str(level)],
                stdin=reader,
                stdout=subprocess.PIPE,
                start_new_session=True,  # Ctrl-C is for the program, which may still need the node
            )
            self._requests = requests
            try:
                if process.stdout is not None:
                    self._read(process.stdout, on_open)
            finally:
                self._has_ended = True
                self._pass_status(None)
                if self._process_id == os.getpid():
                    self.request_stop()
                    process.wait()
        if process.returncode:
            raise errors.NodeStopped(f"the process of the node ended with {process.returncode}")

    def _read(self, messages: IO[bytes], on_open: Callable[[str], None]) -> None:
        self._pipes.append(messages)
        if self._must_stop:
            self.request_stop()
        with messages:
            for line in messages:
                if self._process_id != os.getpid():
                    return  # a fork has copied this greenlet
                match json.loads(line):
                    case ["log", name, level, text]:
                        logging.getLogger(name).log(level, "%s", text)
                    case ["open", endpoint]:
                        on_open(endpoint)
                    case ["status", *fields]:
                        self._pass_status(fields)
                    case ["failed", class_name, text]:
                        raise getattr(errors, class_name)(text)

    def _pass_status(self, fields: list[Any] | None) -> None:
        while self._status_waiters:
            self._status_waiters.popleft().put(fields)

    def _send(self, request: bytes) -> None:
        if self._requests is not None:
            with suppress(ValueError):  # the child has ended, and the pipe is closed
                self._requests.write(request)

    def request_stop(self) -> None:
        self._must_stop = True
        self._send(b"stop\n")

    def status(self) -> "RaftStatus":
        from metastore.engines.contract import RaftStatus

        waiter: Queue[list[Any] | None] = Queue()
        self._status_waiters.append(waiter)
        self._send(b"status\n")
        if self._has_ended or (fields := waiter.get()) is None:
            raise errors.NodeStopped("the node does not run")
        return RaftStatus(*fields)

    def leave_to_parent(self) -> None:
        forks.disconnect(pipe.fileno() for pipe in self._pipes if not pipe.closed)


# In the child


def _report(*message: object) -> None:
    with suppress(OSError):  # the program has ended
        sys.stdout.buffer.write(json.dumps(message).encode() + b"\n")
        sys.stdout.buffer.flush()


class _ToProgram(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        _report("log", record.name, record.levelno, self.format(record))


def _serve_program(requests: IO[bytes], runner: ThreadRunner) -> None:
    for request in requests:
        if request == b"stop\n":
            runner.request_stop()
        else:
            _report("status", *astuple(runner.status()))
    os._exit(0)  # the next start of the program must find the directory unlocked


def _main() -> None:
    # A service manager sends SIGTERM to all processes. The program decides when its node stops.
    signal.signal(signal.SIGTERM, lambda *_: None)
    logging.basicConfig(handlers=[_ToProgram()], level=int(sys.argv[1]), format="%(message)s")
    requests = FileIO(0, closefd=False)  # Python cannot exit while a thread waits in a buffer
    if not (line := requests.readline()):
        return
    try:
        runner = ThreadRunner(settings_of(json.loads(line)))
        threading.Thread(target=_serve_program, args=(requests, runner), daemon=True).start()
        with public_errors():
            runner.run(lambda endpoint: _report("open", endpoint))
    except errors.MetastoreError as error:
        _report("failed", type(error).__name__, str(error))


if __name__ == "__main__":
    _main()
