"""Logs: one structured line for each event. The node never waits for the reader of its logs."""

import contextlib
import io
import json
import logging
import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from integration.support.stalled_outputs import unread_terminal
from metastore.base import log_lines, stalled_output
from metastore.node import logs
from metastore.node.raft.configuration import Configuration
from metastore.node.raft.events import EventKind


@pytest.fixture(autouse=True)
def logging_as_before() -> Iterator[None]:
    yield
    logging.getLogger("metastore").handlers.clear()
    logging.getLogger("metastore").setLevel(logging.NOTSET)


@pytest.fixture
def pipe() -> Iterator[tuple[int, int]]:
    reader, writer = os.pipe()
    yield reader, writer
    for descriptor in (reader, writer):
        with contextlib.suppress(OSError):
            os.close(descriptor)


def json_lines(level: str, *events: tuple[EventKind, dict[str, Any]]) -> list[dict[str, object]]:
    stream = io.StringIO()
    log_lines.configure(level, "json", stream)
    trace = logs.core_tracer(logs.get_logger(node_id=1), level)
    for kind, fields in events:
        trace(kind, fields)
    return [json.loads(line) for line in stream.getvalue().splitlines()]


LEADER = (EventKind.BECAME_LEADER, {"term": 3})


def test_an_event_of_the_raft_core_is_logged_at_level_debug_with_its_fields() -> None:
    assert json_lines("info", LEADER) == []
    (line,) = json_lines("debug", LEADER)
    assert line.pop("timestamp")
    assert line == {
        "event": "became leader",
        "level": "debug",
        "node_id": 1,
        "term": 3,
    }


def test_a_field_with_an_object_as_its_value_is_logged_as_text() -> None:
    configuration = Configuration(voters=frozenset((1, 2)))
    fields = {"configuration": configuration}
    (line,) = json_lines("debug", (EventKind.CONFIGURATION_SWITCHED, fields))
    assert line["configuration"] == str(configuration)


def test_a_received_snapshot_is_logged_at_level_info() -> None:
    fields = {"commit": 9, "last_index": 9, "last_term": 2, "index": 9, "term": 2}
    (line,) = json_lines("info", (EventKind.SNAPSHOT_RESTORED, fields))
    assert (line["event"], line["level"], line["index"]) == ("snapshot received", "info", 9)
    assert "last_index" not in line


def test_an_event_below_the_log_level_is_not_formatted() -> None:
    class Value:
        def __str__(self) -> str:
            pytest.fail("the value was formatted")

    assert json_lines("info", (EventKind.BECAME_LEADER, {"term": Value()})) == []


def test_a_value_cannot_add_a_line_or_a_field_to_the_text() -> None:
    stream = io.StringIO()
    log_lines.configure("info", "console", stream)
    logs.get_logger().warning("client refused", who="a\nb", why="c d=e", ids=[1])
    assert stream.getvalue().endswith(" ids=[1] who='a\\nb' why='c d=e'\n")


def test_lines_of_the_standard_librarys_logging_are_structured_too() -> None:
    stream = io.StringIO()
    log_lines.configure("info", "json", stream)
    log = logging.getLogger("metastore.transport.peers.peer_transport")
    log.debug("not shown")
    log.warning("peer %d is %s", 2, "refused")
    (line,) = [json.loads(text) for text in stream.getvalue().splitlines()]
    assert (line["event"], line["level"]) == ("peer 2 is refused", "warning")
    assert line["part"] == "metastore.transport.peers.peer_transport"


def test_the_extra_fields_of_a_record_are_part_of_its_line() -> None:
    stream = io.StringIO()
    log_lines.configure("info", "json", stream)
    logging.getLogger("metastore.etcd").info("ready", extra={"listen": "here"})
    line = json.loads(stream.getvalue())
    assert line.keys() == {"event", "listen", "part", "level", "timestamp"}
    assert (line["event"], line["listen"]) == ("ready", "here")


def test_configuring_the_logs_twice_does_not_duplicate_lines() -> None:
    stream = io.StringIO()
    log_lines.configure("info", "json", stream)
    log_lines.configure("info", "json", stream)
    logging.getLogger("metastore.engines").error("once")
    assert len(stream.getvalue().splitlines()) == 1


def test_an_exception_is_part_of_its_line() -> None:
    stream = io.StringIO()
    log_lines.configure("info", "json", stream)
    try:
        raise ValueError("why")
    except ValueError:
        logs.get_logger().exception("failed")
    assert "ValueError: why" in json.loads(stream.getvalue())["exception"]


def test_log_lines_are_dropped_without_waiting_while_the_pipe_is_full(
    pipe: tuple[int, int],
) -> None:
    reader, descriptor = pipe
    os.set_blocking(descriptor, False)
    capacity = os.write(descriptor, bytes(1 << 20))
    os.set_blocking(descriptor, True)
    writer = log_lines.LossyWriter(descriptor)
    writer.write("one\n")
    writer.write("two\n")
    assert writer.lost == 2
    assert os.read(reader, capacity) == bytes(capacity)
    writer.write("three\n")
    assert os.read(reader, 4096) == b"(2 log lines were lost before this one)\nthree\n"
    assert writer.lost == 0


def test_log_lines_are_dropped_without_waiting_while_a_terminal_is_not_read() -> None:
    def fill() -> None:
        while not writer.lost:
            writer.write("x" * 3000 + "\n")

    with ThreadPoolExecutor(1) as pool, unread_terminal() as terminal:
        writer = log_lines.LossyWriter(terminal)
        pool.submit(fill).result(timeout=10)


def test_a_line_that_is_written_in_pieces_is_complete_or_counted_as_lost(
    pipe: tuple[int, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stalled_output.select, "PIPE_BUF", 512)  # as on macOS
    reader, descriptor = pipe
    writer, line = log_lines.LossyWriter(descriptor), "x" * 2000 + "\n"
    writer.write(line)
    assert os.read(reader, 4096) == line.encode()
    answers = iter([True, False])
    with monkeypatch.context() as filling:
        filling.setattr(stalled_output, "is_writable", lambda _: next(answers))
        writer.write(line)
    writer.write("next\n")
    notice = "(1 log lines were lost before this one)"
    assert os.read(reader, 4096).decode().splitlines() == ["x" * 512, notice, "next"]


def test_a_log_line_that_is_too_long_for_a_pipe_is_truncated(pipe: tuple[int, int]) -> None:
    reader, descriptor = pipe
    log_lines.LossyWriter(descriptor).write("x" * 100_000 + "\n")
    line = os.read(reader, 200_000)
    assert len(line) <= 4096
    assert line.endswith(b"x...\n")


def test_log_lines_are_dropped_without_an_error_after_the_reader_closed_the_pipe(
    pipe: tuple[int, int],
) -> None:
    reader, descriptor = pipe
    os.close(reader)
    writer = log_lines.LossyWriter(descriptor)
    writer.write("one\n")
    assert writer.lost == 1
