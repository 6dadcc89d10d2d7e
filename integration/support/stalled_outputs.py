"""Outputs that nobody reads, as behind a paused pager or a stalled SSH session."""

import os
import pty
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def full_pipe() -> Iterator[int]:
    """Yields a descriptor on which every write blocks."""
    reader, writer = os.pipe()
    try:
        os.set_blocking(writer, False)
        os.write(writer, bytes(1 << 20))
        os.set_blocking(writer, True)
        yield writer
    finally:
        os.close(reader)
        os.close(writer)


@contextmanager
def unread_terminal() -> Iterator[int]:
    """Yields the descriptor of a terminal, on which writes block once its buffer is full."""
    reader, writer = pty.openpty()
    try:
        yield writer
    finally:
        os.close(reader)
        os.close(writer)
