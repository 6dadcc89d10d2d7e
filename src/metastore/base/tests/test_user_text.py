"""The text of users cannot break a log line or control a terminal."""

import io
import logging

import pytest

from metastore.base import log_lines
from metastore.base.user_text import LAYOUT, printable, shortened, without_controls
from metastore.client.process.log import SafeLogger

HOSTILE = "a\x1b[31m\nERROR b\r\x9b\u2028"
ESCAPED = r"a\x1b[31m\nERROR b\r\u009b\u2028"


def test_only_control_characters_are_escaped() -> None:
    assert without_controls(HOSTILE + "\udcff") == ESCAPED + r"\udcff"
    assert without_controls("größe\xa0日本 \\n\n\t", LAYOUT) == "größe\xa0日本 \\n\n\t"


def test_a_name_also_shows_its_invisible_characters() -> None:
    assert printable("größe\xa0\n") == r"größe\xa0\n"


def test_a_long_text_keeps_its_beginning_and_its_end() -> None:
    assert shortened("abcd", 4) == "abcd"
    assert shortened("abcde", 4) == "ab…de"


def test_a_record_of_the_client_has_one_line_and_its_traceback_keeps_its_lines(
    caplog: pytest.LogCaptureFixture,
) -> None:
    try:
        raise ValueError("100 % \x1b[2J")
    except ValueError:
        SafeLogger("metastore.jobs").exception("failed: %s name=%r", HOSTILE + "%s", "\n")
    first, *trace = logging.Formatter().format(caplog.records[0]).split("\n")
    assert first == rf"failed: {ESCAPED}%s name='\n'"
    assert trace[0] == "Traceback (most recent call last):"
    assert trace[-1] == r"ValueError: 100 % \x1b[2J"


def test_a_harmless_record_keeps_its_arguments(caplog: pytest.LogCaptureFixture) -> None:
    SafeLogger("metastore.jobs").error("failed: name=%r", "a\n")
    assert (caplog.records[0].msg, caplog.records[0].args) == ("failed: name=%r", ("a\n",))


def test_an_escaped_record_keeps_the_template_by_which_error_trackers_group(
    caplog: pytest.LogCaptureFixture,
) -> None:
    template, error = "failed: queue=%r attempt=%d error=%s name=%r", ValueError("a\nb")
    SafeLogger("metastore.jobs").error(template, "mails", 2, error, "c\n")
    (record,) = caplog.records
    assert (record.msg, record.args) == (template, ("mails", 2, r"a\nb", r"c\n"))
    assert record.getMessage() == r"failed: queue='mails' attempt=2 error=a\nb name='c\n'"


def test_a_template_is_escaped_too(caplog: pytest.LogCaptureFixture) -> None:
    SafeLogger("metastore.jobs").error("a\n%s", "%s")
    assert caplog.messages == [r"a\n%s"]


def test_a_line_of_a_node_is_escaped() -> None:
    logger, handler = logging.Logger("part"), logging.StreamHandler(stream := io.StringIO())
    handler.setFormatter(log_lines._Formatter(is_json=False, has_colors=False))
    logger.addHandler(handler)
    logger.error("refused %s", HOSTILE, exc_info=ValueError("x\n\x1b"))
    first, *trace = stream.getvalue().splitlines()
    assert (ESCAPED in first, trace) == (True, ["ValueError: x", r"\x1b"])
