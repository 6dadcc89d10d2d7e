"""Runs the console examples of a guide in real terminals, and compares the output.

A block "```console title="NAME"" belongs to the terminal NAME. A line that begins with "$ " is
typed, `^C` is Ctrl-C, and all other lines are expected output. `…` stands for any text, and a line
that contains only `…` for any number of lines. A program may keep running at the end of a block. A
later block of the same terminal then continues with its output, and begins with `…` if it shows
only new output.
"""

import fnmatch
import os
import re
import signal
import subprocess
import threading
import time
from collections.abc import Iterator, Mapping
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import Self

OUTPUT_S_MAX = 60.0
_BLOCK = re.compile(r'^```(\w+)(?: title="([^"\n]*)")?\n(.*?)^```', re.MULTILINE | re.DOTALL)


def blocks(text: str) -> Iterator[tuple[str, str, str]]:
    """Yields (language, title, content) of the fenced blocks of a page."""
    for found in _BLOCK.finditer(text):
        yield found[1], found[2] or "", found[3]


class Terminal:
    """One shell in a pseudo terminal."""

    def __init__(self, folder: Path, environment: Mapping[str, str]) -> None:
        self.lines: list[str] = []
        self._position = 0  # of the next line that was not compared yet
        self._master, slave = os.openpty()
        self._shell = subprocess.Popen(
            ["bash", "--norc", "--noprofile", "--noediting", "-i"],
            cwd=folder,
            # Without LINES, rich ignores COLUMNS in a dumb terminal, and wraps tables.
            env={
                **environment,
                "HISTFILE": "",  # bash would cut the user's history to its default of 500 lines
                "TERM": "dumb",
                "PS1": "",
                "PS2": "",
                "COLUMNS": "200",
                "LINES": "50",
            },
            preexec_fn=partial(_take_terminal, slave),
        )
        os.close(slave)
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()
        self.type("stty -echo; echo ready")
        self.expect(["…", "ready"])

    def _read(self) -> None:
        rest = ""
        while True:
            try:
                rest += os.read(self._master, 65536).decode(errors="replace")
            except OSError:  # the shell has ended
                return
            *lines, rest = rest.split("\n")
            self.lines += [line.rstrip() for line in lines]

    def type(self, command: str) -> None:
        os.write(self._master, f"{command}\n".encode())

    def interrupt(self) -> None:
        os.write(self._master, b"\x03")

    def expect(self, wanted: list[str]) -> None:
        """Waits until the next lines of the output are the wanted ones. Raises AssertionError for
        another line, or if a line does not come in time."""
        may_skip = False
        for line in wanted:
            if line == "…":
                may_skip = True
                continue
            pattern = re.sub(r"([*?[])", r"[\1]", line).replace("…", "*")
            while not fnmatch.fnmatchcase(found := self._next(line), pattern):
                # On a slow machine, even a new node takes long enough for this notice.
                is_notice = found.endswith("which is starting")
                assert may_skip or is_notice, f"{found!r}, not {line!r}"
            may_skip = False

    def _next(self, wanted: str) -> str:
        deadline = time.monotonic() + OUTPUT_S_MAX
        while len(self.lines) <= self._position:
            assert time.monotonic() < deadline, f"{wanted!r} is missing after {self.lines[-9:]}"
            time.sleep(0.02)
        self._position += 1
        return self.lines[self._position - 1]

    def skip(self) -> None:
        """Ignores the output that has arrived so far."""
        self._position = len(self.lines)

    def close(self) -> None:
        self.interrupt()
        self._shell.send_signal(signal.SIGHUP)  # also ends the jobs of the shell
        self._shell.wait()
        self._reader.join()
        os.close(self._master)


def _take_terminal(slave: int) -> None:
    os.login_tty(slave)
    # A background job of a shell ignores Ctrl-C, and its children would inherit this.
    signal.signal(signal.SIGINT, signal.SIG_DFL)


class Terminals:
    """The terminals of one guide, by title. All of them start in `folder`."""

    def __init__(self, folder: Path, environment: Mapping[str, str]) -> None:
        self._folder = folder
        self._environment = environment
        self._open: dict[str, Terminal] = {}

    def lines(self, title: str) -> list[str]:
        """Returns the whole output of one terminal so far."""
        return self._open[title].lines

    def follow(self, title: str, transcript: str) -> None:
        """Types the commands of one block, and compares the output."""
        if title not in self._open:
            self._open[title] = Terminal(self._folder, self._environment)
        terminal = self._open[title]
        if transcript.startswith("…"):
            terminal.skip()
        wanted: list[str] = []
        for line in transcript.splitlines():
            if line != "^C" and not line.startswith("$ "):
                wanted.append(line)
                continue
            terminal.expect(wanted)
            wanted = []
            if line == "^C":
                terminal.interrupt()
            else:
                terminal.type(line[2:])
        terminal.expect(wanted)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        for terminal in self._open.values():
            terminal.close()
