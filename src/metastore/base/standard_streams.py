"""Replaces standard streams that the caller of this process has closed.

If a standard stream is closed, Python sets it to None, and the next file or socket gets its
descriptor. Output for the screen could then be written into a database file.
"""

import io
import os
import sys
from typing import Any

_is_output_closed = False


def open_missing_streams() -> None:
    """Connects closed output streams to /dev/null. If standard input is closed, reading it raises
    OSError, because an empty input would be a wrong value. Call this before opening any file."""
    global _is_output_closed
    _is_output_closed = sys.stdout is None
    for number, flags in enumerate((os.O_RDONLY, os.O_WRONLY, os.O_WRONLY)):
        try:
            os.fstat(number)
        except OSError:
            # `os.open` returns the lowest free descriptor, which is `number`.
            os.set_inheritable(os.open(os.devnull, flags), True)
    if sys.stdin is None:
        sys.stdin = io.TextIOWrapper(io.BufferedReader(_ClosedInput()))
    if sys.stdout is None:
        sys.stdout = open(1, "w", closefd=False)  # noqa: SIM115
    if sys.stderr is None:
        sys.stderr = open(2, "w", closefd=False)  # noqa: SIM115


def buffer_output() -> None:
    """Restores the buffer that PYTHONUNBUFFERED removes. Without it, a write to a full disk can be
    partial and raise nothing. Text still appears line by line."""
    old = sys.stdout
    if isinstance(getattr(old, "buffer", None), io.RawIOBase):
        buffer = open(old.fileno(), "wb", closefd=False)  # noqa: SIM115
        sys.stdout = io.TextIOWrapper(buffer, old.encoding, old.errors, line_buffering=True)


def is_output_closed() -> bool:
    """Returns whether the caller of this process has closed its standard output."""
    return _is_output_closed


class _ClosedInput(io.RawIOBase):
    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        raise OSError("standard input is closed")
