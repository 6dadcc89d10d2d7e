"""Standard error waits for a slow reader, but not for a reader that has stalled."""

import os
import sys
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from integration.support.stalled_outputs import full_pipe, unread_terminal
from metastore.base import stalled_output

WAIT_S = 10


def use_as_stderr(descriptor: int, stall_s: float, monkeypatch: pytest.MonkeyPatch) -> None:
    stream = SimpleNamespace(fileno=lambda: descriptor, encoding="utf-8", errors="strict")
    monkeypatch.setattr(sys, "stderr", stream)
    monkeypatch.setattr(stalled_output, "STANDARD_ERROR", descriptor)
    stalled_output.drop_stalled_errors(stall_s)


class Clock:
    """Advances by a second whenever the writer sleeps."""

    def __init__(self) -> None:
        self.now = 0

    def monotonic(self) -> float:
        return self.now

    def sleep(self, _: float) -> None:
        self.now += 1


def test_a_slow_reader_gets_all_text(monkeypatch: pytest.MonkeyPatch) -> None:
    class ReadingClock(Clock):
        def sleep(self, seconds: float) -> None:
            super().sleep(seconds)
            received.extend(os.read(reader, 1 << 16))

    received, clock = bytearray(), ReadingClock()
    text = "x" * 500_000 + "\n"
    monkeypatch.setattr(stalled_output, "time", clock)
    reader, writer = os.pipe()
    use_as_stderr(writer, 2, monkeypatch)
    sys.stderr.write(text)
    os.close(writer)
    with open(reader, "rb") as rest:
        assert received + rest.read() == text.encode()
    assert clock.now > 2


def test_a_stalled_reader_delays_only_the_first_line(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stalled_output, "time", clock := Clock())
    with full_pipe() as pipe:
        use_as_stderr(pipe, 2, monkeypatch)
        sys.stderr.write("one\n")
        sys.stderr.write("two\n")
    assert clock.now == 2


def test_the_last_line_is_written_if_it_fits_although_poll_reports_no_space(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(stalled_output, "LAST_TRY_S", WAIT_S)
    monkeypatch.setattr(stalled_output, "is_writable", lambda _: False)
    reader, writer = os.pipe()
    use_as_stderr(writer, 0, monkeypatch)
    sys.stderr.write("the reason\n")
    os.close(writer)
    with open(reader, "rb") as received:
        assert received.read() == b"the reason\n"


def test_no_write_competes_with_a_blocked_one(monkeypatch: pytest.MonkeyPatch) -> None:
    """The blocked write could take the space that `poll` has just reported."""
    with full_pipe() as pipe:
        use_as_stderr(pipe, 0, monkeypatch)
        sys.stderr.write("one\n")
        monkeypatch.setattr(stalled_output, "write_some", lambda *_: pytest.fail("it wrote"))
        sys.stderr.write("two\n")


def test_a_terminal_with_space_for_part_of_the_text_does_not_block(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with ThreadPoolExecutor(1) as pool, unread_terminal() as terminal:
        use_as_stderr(terminal, 0.1, monkeypatch)
        pool.submit(sys.stderr.write, "line\n" * 100_000).result(WAIT_S)
        assert os.get_blocking(terminal)
