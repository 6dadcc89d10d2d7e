"""A decoded record has the types of its annotations."""

from enum import IntEnum
from typing import Annotated, NamedTuple

import msgpack
import pytest

from metastore.base.decoding import Unsigned, decode


class Color(IntEnum):
    RED = 1


class Point(NamedTuple):
    x: Unsigned
    label: Annotated[str, range(3)] | None


class Shape(NamedTuple):
    color: Color
    points: tuple[Point, ...]
    pair: tuple[bool, bytes]
    sizes: dict[str, list[int]]


SHAPE = Shape(Color.RED, (Point(0, "ab"), Point(2**64 - 1, None)), (True, b""), {"a": [-1]})


def test_a_record_is_decoded_with_its_nested_types() -> None:
    assert repr(decode(Shape, msgpack.packb(SHAPE))) == repr(SHAPE)


@pytest.mark.parametrize(
    ("field", "value", "message"),
    [
        ("color", 2, "color is no known Color"),
        ("color", True, "color is no known Color"),
        ("points", "", "points has the wrong type str"),
        ("points", [[1]], "Point has 1 fields instead of 2"),
        ("points", [[True, None]], "x has the wrong type bool"),
        ("points", [[[], None]], "x has the wrong type tuple"),
        ("points", [[-1, None]], "x is too large or too small"),
        ("points", [[1, "abc"]], "label"),
        ("pair", [True, b"", 1], "pair has 3 fields instead of 2"),
        ("sizes", {b"a": []}, "sizes has the wrong type bytes"),
        ("sizes", [], "sizes has the wrong type tuple"),
    ],
)
def test_a_field_that_does_not_fit_is_named(field: str, value: object, message: str) -> None:
    values = list((SHAPE._asdict() | {field: value}).values())
    with pytest.raises(LookupError, match=message):
        decode(Shape, msgpack.packb(values), LookupError)


@pytest.mark.parametrize("data", [b"", b"\xc1", b"\x01\x01", b"\xa1\xff", b"\x91" * 5000])
def test_invalid_msgpack_raises_the_error_of_the_caller(data: bytes) -> None:
    with pytest.raises(LookupError, match="not msgpack"):
        decode(Shape, data, LookupError)
