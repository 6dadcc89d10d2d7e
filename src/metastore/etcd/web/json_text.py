"""Parses JSON in the same way as etcd's gateway: strict inside a value, lenient after it.

Used by json_messages.py, which converts the values to messages.
"""

import json
import re
from collections.abc import Iterator
from typing import Any

UNFINISHED = "unexpected EOF"  # etcd's

_WHITE = " \t\r\n"
_NOT_WHITE = re.compile(r"[^ \t\r\n]")
_MARKS = re.compile(r'["\\{}\[\]]')  # the characters that determine where a value ends
_NULL = "null"
_STARTS = frozenset('{["-0123456789tfn')  # the first characters of all kinds of values


class Malformed(Exception):
    """Raised for text that is not JSON, or not a valid message. The text of the error is for the
    client."""


class Fraction(str):
    """A number that is not written as an integer, such as `1.0`. No message has a field for it."""

    __slots__ = ()


def _refuse_constant(text: str) -> Any:
    raise ValueError(f"invalid character {text[0]!r} looking for beginning of value")


_decoder = json.JSONDecoder(parse_float=Fraction, parse_constant=_refuse_constant)


def text_of(data: bytes) -> str:
    """Decodes a body. Bytes that are not UTF-8 become U+FFFD, as in Go. JSON allows this character
    only inside a string."""
    return data.decode(errors="replace")


def first_value(text: str) -> Any:
    """Returns the first JSON value, or None if the text is empty. Ignores all text after the value.
    Raises Malformed."""
    start = _NOT_WHITE.search(text)
    if start is None:
        return None
    try:
        return _decoder.raw_decode(text, start.start())[0]
    except json.JSONDecodeError as error:
        is_unfinished = error.pos >= len(text.rstrip(_WHITE)) or error.msg.startswith(
            "Unterminated"
        )
        raise Malformed(UNFINISHED if is_unfinished else str(error)) from None
    except (ValueError, RecursionError) as error:
        raise Malformed(str(error)) from None


class JsonStream:
    """Reads a body in pieces, and yields its values. Each value is an object or null. Every
    character is read only once, however small the pieces are."""

    def __init__(self) -> None:
        self._pieces: list[str] = []  # of an incomplete value
        self._depth = 0  # number of open brackets in this value
        self._is_in_text = False
        self._is_escaped = False  # the last character of the last piece was a backslash
        self.size = 0  # characters in _pieces

    def add(self, text: str) -> Iterator[Any]:
        """Yields the values that are complete now. Raises Malformed if the text cannot be part of a
        value."""
        position = 0
        while position < len(text):
            if not self._depth:
                start = _NOT_WHITE.search(text, position)
                if start is None:
                    return
                position = start.start()
                if self._pieces or text[position] != "{":
                    position, is_complete = self._add_null(text, position)
                    if is_complete:
                        yield None
                    continue
            end = self._end_of_value(text, position)
            self._keep(text[position:end])
            position = end
            if not self._depth:
                yield first_value(self._take())

    def finish(self) -> None:
        """Ends the body. Raises Malformed if the last value is not complete."""
        if self._pieces:
            raise Malformed(UNFINISHED)

    def _end_of_value(self, text: str, position: int) -> int:
        """Returns the position after the value, or the end of the text if the value is not
        complete."""
        if self._is_escaped:
            self._is_escaped = False
            position += 1
        while True:
            mark = _MARKS.search(text, position)
            if mark is None:
                return len(text)
            position = mark.end()
            letter = mark.group()
            if letter == '"':
                self._is_in_text = not self._is_in_text
            elif letter == "\\":
                if position == len(text):
                    self._is_escaped = True
                position += 1
            elif self._is_in_text:
                continue
            elif letter in "{[":
                self._depth += 1
            else:
                self._depth -= 1
                if not self._depth:
                    return position

    def _add_null(self, text: str, position: int) -> tuple[int, bool]:
        """Reads `null`, which is the only valid message that is not an object. Returns (new
        position, whether `null` is complete)."""
        earlier = "".join(self._pieces)
        found = earlier + text[position : position + len(_NULL) - len(earlier)]
        if not _NULL.startswith(found):
            if found[0] in _STARTS:
                raise Malformed("json: a message is an object")
            raise Malformed(f"invalid character {found[0]!r} looking for beginning of value")
        position += len(found) - len(earlier)
        self._take()
        if found == _NULL:
            return position, True
        self._keep(found)
        return position, False

    def _keep(self, piece: str) -> None:
        self._pieces.append(piece)
        self.size += len(piece)

    def _take(self) -> str:
        text = "".join(self._pieces)
        self._pieces.clear()
        self.size = 0
        return text
