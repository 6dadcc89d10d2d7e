"""Parses JSON like etcd's gateway, and reads values from a body that arrives in pieces."""

import re
from typing import Any

import pytest

from metastore.etcd.web import json_messages
from metastore.etcd.web.json_messages import (
    UNFINISHED,
    JsonStream,
    Malformed,
    first_value,
    text_of,
)

TEXT = '{"a": "x{\\"}[\\\\", "b": [1, {"c": null}]}'
VALUE = {"a": 'x{"}[\\', "b": [1, {"c": None}]}


@pytest.mark.parametrize("text", ["{", '{"a"', '{"a":', '{"a":"b', '{"a":1 '])
def test_an_incomplete_value_is_reported_as_unexpected_eof(text: str) -> None:
    with pytest.raises(Malformed, match=UNFINISHED):
        first_value(text)


@pytest.mark.parametrize(
    "text", ["trash", "{'a':1}", '{"a":NaN}', "{]", '{"a":Infinity}', "\ufeff{}"]
)
def test_invalid_json_is_refused(text: str) -> None:
    with pytest.raises(Malformed):
        first_value(text)


def test_too_deeply_nested_brackets_are_refused() -> None:
    with pytest.raises(Malformed):
        first_value("[" * 100_000)


def test_a_number_with_more_digits_than_python_takes_is_refused() -> None:
    with pytest.raises(Malformed):
        first_value("9" * 10_000)


def test_invalid_utf_8_becomes_a_replacement_character() -> None:
    assert first_value(text_of(b'{"a":"\xff"}')) == {"a": "\ufffd"}


def values_of(stream: JsonStream, *pieces: str) -> list[Any]:
    return [value for piece in pieces for value in stream.add(piece)]


@pytest.mark.parametrize("size", [1, 2, 3, 7, 1000])
def test_values_are_parsed_from_pieces_of_any_size(size: int) -> None:
    text = f" {TEXT}{TEXT}\n null {{}}\r\n{TEXT}"
    pieces = [text[start : start + size] for start in range(0, len(text), size)]
    stream = JsonStream()
    assert values_of(stream, *pieces) == [VALUE, VALUE, None, {}, VALUE]
    stream.finish()


def test_a_value_is_given_as_soon_as_it_is_complete() -> None:
    stream = JsonStream()
    assert values_of(stream, '{"a":1}{"b"') == [{"a": 1}]
    assert stream.size == len('{"b"')
    assert values_of(stream, ":2}") == [{"b": 2}]
    assert stream.size == 0


@pytest.mark.parametrize("text", ["trash", "5", "[]", '"x"', "true", "nil", "}", "\ufeff{}"])
def test_a_value_in_a_stream_that_is_not_an_object_is_refused(text: str) -> None:
    with pytest.raises(Malformed):
        values_of(JsonStream(), text)


@pytest.mark.parametrize("text", ["{]", "{'a':1}", '{"a":NaN}'])
def test_a_malformed_object_in_a_stream_is_refused(text: str) -> None:
    with pytest.raises(Malformed):
        values_of(JsonStream(), text)


@pytest.mark.parametrize("text", ["{", "nul", '{"a":"}'])
def test_a_body_that_ends_within_a_value_is_refused(text: str) -> None:
    stream = JsonStream()
    assert values_of(stream, text) == []
    with pytest.raises(Malformed, match=UNFINISHED):
        stream.finish()


class CountingPattern:
    """Adds up how many characters the searches of a pattern read."""

    def __init__(self, pattern: re.Pattern[str]) -> None:
        self.pattern = pattern
        self.characters = 0

    def search(self, text: str, position: int) -> re.Match[str] | None:
        found = self.pattern.search(text, position)
        self.characters += (found.end() if found else len(text)) - position
        return found


def test_a_long_value_in_small_pieces_is_read_only_once(monkeypatch: pytest.MonkeyPatch) -> None:
    marks = CountingPattern(json_messages._MARKS)
    monkeypatch.setattr(json_messages, "_MARKS", marks)
    stream = JsonStream()
    assert values_of(stream, '{"a":"', *["x" * 10] * 1000) == []
    assert marks.characters == stream.size == 10_006
