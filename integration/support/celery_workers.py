"""Real workers of Celery for the module `tasks` in a folder. Nothing runs after the test."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path

import kombu.pools

from metastore.integrations import urls
from metastore.testing.waiting import eventually

START_S = 120


class Workers:
    def __init__(self, root: Path, module: str) -> None:
        self.root, self._module = root, module
        self.processes: list[subprocess.Popen[bytes]] = []

    def start(
        self, *options: str, variables: Mapping[str, str] | None = None
    ) -> subprocess.Popen[bytes]:
        """Starts a worker in a process group of its own, and does not wait for it."""
        name = f"w{len(self.processes)}"
        command = [sys.executable, "-m", "celery", "-A", self._module, "worker", "-n", name]
        with (self.root / f"{name}.log").open("w") as log:
            process = subprocess.Popen(
                [*command, "--loglevel", "info", *options],
                cwd=self.root,
                env={**os.environ, "C_FORCE_ROOT": "1", **(variables or {})},
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self.processes.append(process)
        return process

    def log(self, worker: subprocess.Popen[bytes]) -> str:
        return (self.root / f"w{self.processes.index(worker)}.log").read_text()

    def wait_for_log(self, worker: subprocess.Popen[bytes], text: str = " ready.") -> None:
        def is_logged() -> bool:
            assert worker.poll() is None, self.log(worker)
            return text in self.log(worker)

        eventually(f"the worker logs {text!r}", is_logged, START_S)

    def kill(self, worker: subprocess.Popen[bytes]) -> None:
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(worker.pid, signal.SIGKILL)
        worker.wait()


@contextmanager
def running_workers(root: Path, module: str = "tasks") -> Iterator[Workers]:
    """Also closes the clients of this process, which would start the node of a folder again."""
    workers = Workers(root, module)
    try:
        yield workers
    finally:
        for process in workers.processes:
            workers.kill(process)
            sys.stdout.write(workers.log(process)[-5000:])
        kombu.pools.reset()
        while urls._shared:
            urls._shared.popitem()[1].client.close()
