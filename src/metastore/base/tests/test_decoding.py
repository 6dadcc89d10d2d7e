"""A decoded record has the types of its annotations."""

from enum import IntEnum
from typing import Annotated, NamedTuple

import msgpack
import pytest
from msgspec import Meta, Struct

from metastore.base.decoding import Unsigned, decode


class Color(IntEnum):
    RED = 1


class Point(NamedTuple):
    x: Unsigned
    label: Annotated[str, Meta(max_length=2)] | None = None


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
        ("color", 2, "color: invalid enum value 2"),
        ("color", True, "color: expected int, got bool"),
        ("points", "", "points: expected array, got str"),
        ("points", [[1]], "Point has 1 fields instead of 2"),
        ("points", [[True, None]], "points: expected int, got bool"),
        ("points", [[-1, None]], "points: expected int >= 0"),
        ("points", [[1, "abc"]], "points: expected str of length <= 2"),
        ("pair", [True, b"", 1], "pair: expected array of length 2"),
        ("pair", [True, "YQ=="], "pair: expected bytes, got str"),
        ("sizes", {b"a": []}, "sizes: expected str, got bytes"),
        ("sizes", [], "sizes: expected object, got array"),
    ],
)
def test_a_field_that_does_not_fit_is_named(field: str, value: object, message: str) -> None:
    values = list((SHAPE._asdict() | {field: value}).values())
    with pytest.raises(LookupError, match=message):
        decode(Shape, msgpack.packb(values), LookupError)


@pytest.mark.parametrize("array", [[1], [1, 2, 3]])
def test_the_array_of_a_struct_must_have_exactly_its_fields(array: list[int]) -> None:
    class Size(Struct, array_like=True):
        width: int
        height: int = 0

    with pytest.raises(LookupError, match=f"Size has {len(array)} fields instead of 2"):
        decode(list[Size], msgpack.packb([[1, 2], array]), LookupError)


@pytest.mark.parametrize("data", [b"", b"\xc1", b"\x01\x01", b"\xa1\xff", b"\x91" * 5000])
def test_invalid_msgpack_raises_the_error_of_the_caller(data: bytes) -> None:
    with pytest.raises(LookupError, match="not msgpack"):
        decode(Shape, data, LookupError)


def test_an_extension_type_is_no_array() -> None:
    with pytest.raises(LookupError):
        decode(tuple[int, bytes], msgpack.packb(msgpack.ExtType(1, b"x")), LookupError)
