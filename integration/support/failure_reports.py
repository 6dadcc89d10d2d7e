"""A pytest plugin that adds the output of child processes to the report of a failed test.

pytest captures only the stderr that a child inherits. This plugin also shows stderr that went to a
file or a pipe, and the logs of nodes that another process started. It observes `subprocess.Popen`,
so that no test or harness has to register its processes.
"""

import os
import shlex
import signal
import subprocess
import weakref
from collections.abc import Generator, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

TAIL_BYTES = 4_000
SECTIONS_MAX = 30  # some tests start hundreds of processes


class Child:
    """The destination of one child's stderr."""

    def __init__(self, process: subprocess.Popen[Any], stderr: object) -> None:
        # A strong reference would keep the pipes open after the test has dropped the process.
        self.process = weakref.ref(process)
        self.command = process.args
        name = getattr(stderr, "name", None)
        self.file = Path(name).absolute() if isinstance(name, str | Path) else None
        self.collected: str | bytes = b""  # by `communicate`, which `subprocess.run` calls

    @property
    def is_running(self) -> bool:
        process = self.process()
        return process is not None and process.returncode is None

    @property
    def title(self) -> str:
        words = self.command if isinstance(self.command, list | tuple) else [self.command]
        return "stderr of " + " ".join(shlex.join(map(str, words)).split())[-100:]

    def piped_stderr(self) -> str | bytes:
        process = self.process()
        if process is None or process.stderr is None or process.stderr.closed:
            return self.collected
        os.set_blocking(process.stderr.fileno(), False)
        try:
            return os.read(process.stderr.fileno(), 1 << 20)
        except BlockingIOError:
            return b""
        finally:
            os.set_blocking(process.stderr.fileno(), True)


_children: dict[int, Child] = {}  # by process id


def pytest_configure(config: pytest.Config) -> None:
    start, communicate = subprocess.Popen.__init__, subprocess.Popen.communicate

    def recording_start(self: Any, *arguments: Any, **options: Any) -> None:
        start(self, *arguments, **options)
        stream = "stdout" if options.get("stderr") == subprocess.STDOUT else "stderr"
        _children[self.pid] = Child(self, options.get(stream))

    def recording_communicate(self: Any, *arguments: Any, **options: Any) -> Any:
        stdout, stderr = communicate(self, *arguments, **options)
        if stderr and self.pid in _children:
            _children[self.pid].collected = stderr[-TAIL_BYTES:]
        return stdout, stderr

    patch = pytest.MonkeyPatch()
    patch.setattr(subprocess.Popen, "__init__", recording_start)
    patch.setattr(subprocess.Popen, "communicate", recording_communicate)
    config.add_cleanup(patch.undo)


def pytest_runtest_logfinish() -> None:
    """Forgets the children of a test, except those that a fixture keeps running. The logs of the
    cluster that pytest-xprocess keeps are shown only for tests that use it."""
    for pid, child in list(_children.items()):
        if not child.is_running or (child.file and child.file.name == "xprocess.log"):
            del _children[pid]


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any, Any]:
    report = yield
    if report.failed:
        sections = [(title, _tail(output)) for title, output in _outputs(item) if output.strip()]
        report.sections += sections[-SECTIONS_MAX:]
    return report


@pytest.hookimpl(optionalhook=True)
def pytest_testnodedown(node: Any, error: object) -> None:
    """Reports the signal that killed a worker, which pytest-xdist does not show."""
    if not error:
        return
    with suppress(subprocess.TimeoutExpired):
        code = node.gateway._io.popen.wait(timeout=5)  # execnet has no public access to the process
        if code < 0:
            line = f"[{node.gateway.id}] killed by signal {-code} ({signal.strsignal(-code)})"
            node.config.pluginmanager.get_plugin("terminalreporter").write_line(line, red=True)


def _outputs(item: pytest.Item) -> Iterator[tuple[str, str | bytes]]:
    children = list(_children.values())
    for child in children:
        yield child.title, child.piped_stderr()
    files = [child.file for child in children if child.file]
    fixtures = getattr(item, "funcargs", None) or {}
    for folder in (fixtures.get("tmp_path"), getattr(fixtures.get("shared_cluster"), "folder", "")):
        for parent, _, names in os.walk(folder or ""):
            if "CURRENT" not in names:  # the *.log files of a RocksDB database are binary
                files += [Path(parent, name) for name in sorted(names) if name.endswith(".log")]
    for path in dict.fromkeys(files):
        with suppress(OSError):
            if path.is_file():
                with path.open("rb") as file:
                    file.seek(max(0, path.stat().st_size - TAIL_BYTES))
                    yield f"end of {path}", file.read(TAIL_BYTES)


def _tail(output: str | bytes) -> str:
    tail = output[-TAIL_BYTES:]
    return tail if isinstance(tail, str) else tail.decode(errors="replace")
