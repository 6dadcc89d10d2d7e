"""Converts messages to and from JSON, in the same way as etcd's gateway.

The protobuf library's JSON functions are several times slower, and they behave differently. They
reject input that etcd 3.5 accepts (both spellings of a name, several fields of a oneof). This
module also accepts what etcd 3.7 adds: unpadded and URL-safe base64, and `60.0` for an integer. The
fields of each message type are looked up only once.
"""

import base64
import binascii
import json
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from decimal import Decimal, InvalidOperation
from functools import cache
from typing import Any, NamedTuple

from google.protobuf.descriptor import Descriptor, FieldDescriptor

UNFINISHED = "unexpected EOF"  # etcd's error message for truncated JSON

_WHITE = " \t\r\n"
_NOT_WHITE = re.compile(r"[^ \t\r\n]")
_MARKS = re.compile(r'["\\{}\[\]]')  # the characters that determine where a value ends
_NULL = "null"
_STARTS = frozenset('{["-0123456789tfn')  # the characters that can start a JSON value

DEPTH_MAX = 100  # maximum nesting depth of messages, as in protobuf itself

_INTEGER = re.compile(r"[ \t\r\n]*(-?(?:0|[1-9][0-9]*))[ \t\r\n]*")
_SURROGATE = re.compile("[\ud800-\udfff]")
_REPLACEMENT = "\ufffd"
_EXACT_FLOAT_MAX = (1 << 53) - 1  # the largest integer that a float represents unambiguously
# The characters are swapped, so that a mixture of the two alphabets stays invalid, as in etcd.
_FROM_URL_SAFE = str.maketrans("-_+/", "+/-_")

_F = FieldDescriptor
_RANGES = {
    _F.TYPE_INT32: ("int32", -(1 << 31), (1 << 31) - 1),
    _F.TYPE_UINT32: ("uint32", 0, (1 << 32) - 1),
    _F.TYPE_INT64: ("int64", -(1 << 63), (1 << 63) - 1),
    _F.TYPE_UINT64: ("uint64", 0, (1 << 64) - 1),
}
_AS_TEXT = (_F.TYPE_INT64, _F.TYPE_UINT64)

type Read = Callable[[Any], Any]
type Write = Callable[[Any], Any]

_KINDS = {bool: "bool", int: "number", str: "string", list: "array", dict: "object"}


class JsonInvalid(Exception):
    """Raised for text that is not JSON, or not a valid message. The text of the error is for the
    client."""


class FloatLiteral(str):
    """A number that is not written as an integer, such as `1.0`. As text, it is not rounded."""

    __slots__ = ()


def _refuse_constant(text: str) -> Any:
    raise ValueError(f"invalid character {text[0]!r} looking for beginning of value")


_decoder = json.JSONDecoder(parse_float=FloatLiteral, parse_constant=_refuse_constant)


def first_value(text: str) -> Any:
    """Returns the first JSON value, or None if the text is empty. Ignores all text after the value.
    Raises JsonInvalid."""
    start = _NOT_WHITE.search(text)
    if start is None:
        return None
    try:
        return _decoder.raw_decode(text, start.start())[0]
    except json.JSONDecodeError as error:
        is_unfinished = error.pos >= len(text.rstrip(_WHITE)) or error.msg.startswith(
            "Unterminated"
        )
        raise JsonInvalid(UNFINISHED if is_unfinished else str(error)) from None
    except (ValueError, RecursionError) as error:
        raise JsonInvalid(str(error)) from None


class JsonStream:
    """Reads a body in pieces, and yields its values. Each value is an object or null. Every
    character is read only once, however small the pieces are."""

    def __init__(self) -> None:
        self._pieces: list[str] = []  # the chunks of a partly received JSON value
        self._depth = 0  # number of open brackets in the current value
        self._is_in_text = False
        self._is_escaped = False  # whether the previous chunk ended with an unescaped backslash
        self.size = 0  # total number of characters in `_pieces`

    def add(self, text: str) -> Iterator[Any]:
        """Yields the values that are complete now. Raises JsonInvalid if the text cannot be part of
        a value."""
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
                yield first_value(self._pop())

    def finish(self) -> None:
        """Ends the body. Raises JsonInvalid if the last value is not complete."""
        if self._pieces:
            raise JsonInvalid(UNFINISHED)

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
                raise JsonInvalid("json: a message must be an object")
            raise JsonInvalid(f"invalid character {found[0]!r} looking for beginning of value")
        position += len(found) - len(earlier)
        self._pop()
        if found == _NULL:
            return position, True
        self._keep(found)
        return position, False

    def _keep(self, piece: str) -> None:
        self._pieces.append(piece)
        self.size += len(piece)

    def _pop(self) -> str:
        text = "".join(self._pieces)
        self._pieces.clear()
        self.size = 0
        return text


class _Input(NamedTuple):
    """A field of a message that is read from JSON."""

    name: str
    json_name: str  # lowerCamelCase; wins over `name` if the JSON has both, as in etcd
    is_repeated: bool
    read: Read | None  # parses a scalar; None if the field is a nested message


class _Output(NamedTuple):
    name: str
    is_repeated: bool
    write: Write


def to_message(message_class: Any, value: Any) -> Any:
    """Converts a parsed value to a message. Raises JsonInvalid."""
    message = message_class()
    _fill(message, value, 0)
    return message


def to_json(message: Any) -> Any:
    """Converts a message to a value for json.dumps. The names are those of the .proto files. 64-bit
    numbers are strings, and enums are names. Fields that are zero or empty are left out."""
    outputs = _outputs(message.DESCRIPTOR)
    found: dict[str, Any] = {}
    for field, value in message.ListFields():
        name, is_repeated, write = outputs[field.number]
        found[name] = [write(item) for item in value] if is_repeated else write(value)
    return found


def _fill(message: Any, value: Any, depth: int) -> None:
    if value is None:
        return
    if not isinstance(value, dict):
        raise _mismatch(value, "map[string]json.RawMessage")
    if depth > DEPTH_MAX:
        raise JsonInvalid("proto: messages are nested too deep")
    # The fields are set in their order. So if several fields of a oneof are given, the last one
    # counts.
    for name, json_name, is_repeated, read in _inputs(message.DESCRIPTOR):
        found = value.get(json_name if json_name in value else name)
        if found is None:
            continue
        if not is_repeated:
            if read is not None:
                setattr(message, name, read(found))
                continue
            inner = getattr(message, name)
            inner.SetInParent()  # marks the field as set, even if the message is empty
            _fill(inner, found, depth + 1)
            continue
        if not isinstance(found, list):
            raise _mismatch(found, "[]json.RawMessage")
        repeated = getattr(message, name)
        for item in found:
            if read is None:
                _fill(repeated.add(), item, depth + 1)
            else:
                repeated.append(read(item))


@cache
def _inputs(descriptor: Descriptor) -> tuple[_Input, ...]:
    return tuple(map(_input_of, descriptor.fields))


@cache
def _outputs(descriptor: Descriptor) -> Mapping[int, _Output]:
    return {field.number: _output_of(field) for field in descriptor.fields}


def _input_of(field: FieldDescriptor) -> _Input:
    read: Read | None
    if field.type == _F.TYPE_MESSAGE:
        read = None
    elif field.type == _F.TYPE_ENUM:
        read = _enum_reader(field.enum_type)
    elif field.type in _RANGES:
        read = _integer_reader(*_RANGES[field.type])
    else:
        read = {_F.TYPE_BYTES: _bytes, _F.TYPE_STRING: _string, _F.TYPE_BOOL: _bool}[field.type]
    return _Input(field.name, field.json_name, _is_repeated(field), read)


def _output_of(field: FieldDescriptor) -> _Output:
    write: Write
    if field.type == _F.TYPE_MESSAGE:
        write = to_json
    elif field.type == _F.TYPE_ENUM:
        write = _enum_writer(field.enum_type)
    elif field.type == _F.TYPE_BYTES:
        write = _base64
    else:
        write = str if field.type in _AS_TEXT else _as_it_is
    return _Output(field.name, _is_repeated(field), write)


def _is_repeated(field: FieldDescriptor) -> bool:
    """Returns whether the field is repeated. Works with old and new versions of the library, which
    have different names for this property."""
    return isinstance(field.default_value, list)


def _enum_reader(enum: Any) -> Read:
    numbers = {name: value.number for name, value in enum.values_by_name.items()}
    read_number = _integer_reader(*_RANGES[_F.TYPE_INT32])

    def read(value: Any) -> Any:
        if type(value) is str:
            if value not in numbers:
                raise JsonInvalid(f'unknown value "\\"{value}\\"" for enum {enum.full_name}')
            return numbers[value]
        return read_number(value)

    return read


def _enum_writer(enum: Any) -> Write:
    names = {number: value.name for number, value in enum.values_by_number.items()}
    return lambda number: names.get(number, number)


def _integer_reader(kind: str, lowest: int, highest: int) -> Read:
    def read(value: Any) -> int:
        if type(value) is str:  # integers are accepted with or without quotes
            matched = _INTEGER.fullmatch(value)
            if matched is None:
                raise JsonInvalid(f"json: cannot unmarshal {value!r} into Go value of type {kind}")
            value = int(matched[1]) if len(value) < 100 else highest + 1
        elif type(value) is FloatLiteral:
            value = _whole_number(value, kind)
        if type(value) is not int:
            raise _mismatch(value, kind)
        if not lowest <= value <= highest:
            raise JsonInvalid(f"json: cannot unmarshal number {value} into Go value of type {kind}")
        return value

    return read


def _whole_number(literal: FloatLiteral, kind: str) -> int:
    with suppress(InvalidOperation):  # raised if the exponent is too large for Decimal
        number = Decimal(literal)
        if -_EXACT_FLOAT_MAX <= number <= _EXACT_FLOAT_MAX and number == int(number):
            return int(number)
    raise _mismatch(literal, kind)


def _from_base64(text: str) -> bytes:
    text = text.replace("\r", "").replace("\n", "")
    if "-" in text or "_" in text:
        text = text.translate(_FROM_URL_SAFE)
    if not text.endswith("="):
        text += "=" * (-len(text) % 4)
    try:
        return base64.b64decode(text, validate=True)
    except ValueError:  # covers both binascii.Error and the error for non-ASCII text
        raise JsonInvalid("illegal base64 data") from None


def _bytes(value: Any) -> bytes:
    if type(value) is str:
        return _from_base64(value)
    if isinstance(value, list):  # Go also accepts bytes as a list of numbers
        try:
            return bytes(value)
        except ValueError, TypeError:
            pass
    raise _mismatch(value, "[]uint8")


def _string(value: Any) -> str:
    if type(value) is not str:
        raise _mismatch(value, "string")
    return value if value.isascii() else _SURROGATE.sub(_REPLACEMENT, value)


def _bool(value: Any) -> bool:
    if value is not True and value is not False:
        raise _mismatch(value, "bool")
    return value


def _base64(value: bytes) -> str:
    return binascii.b2a_base64(value, newline=False).decode("ascii")


def _as_it_is(value: Any) -> Any:
    return value


def _mismatch(value: Any, go_type: str) -> JsonInvalid:
    kind = f"number {value}" if isinstance(value, FloatLiteral) else _KINDS.get(type(value), "null")
    return JsonInvalid(f"json: cannot unmarshal {kind} into Go value of type {go_type}")
