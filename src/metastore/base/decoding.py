"""Decodes untrusted msgpack, and checks the result against a type annotation.

    int, bool, float, str, bytes, None     exactly this type; True is no int
    an Enum                                one of its values
    a NamedTuple or a dataclass            an array with all its fields, in their order
    tuple[A, B]                            an array of this length
    tuple[A, ...], Sequence[A], list[A]    an array of any length
    dict[K, V]                             a map
    A | B                                  the first alternative that fits
    Annotated[A, range(...)]               an A whose value (of an int) or length is in the range
    Any                                    anything

Each function raises the `error` of its caller, and no other exception. The decoders on the path of
every request are written by hand, because they must be faster than this module.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from enum import Enum
from functools import cache
from types import NoneType, UnionType
from typing import Annotated, Any, TypeAlias, TypeVar, Union, get_args, get_origin, get_type_hints

import msgpack

Unsigned: TypeAlias = Annotated[int, range(1 << 64)]

_T = TypeVar("_T")
_ErrorType: TypeAlias = Callable[[str], Exception]
_SCALARS = (int, str, bytes, bool, float, NoneType)


def decode(kind: type[_T], data: bytes, error: _ErrorType = ValueError) -> _T:
    """Returns the `kind` that `data` encodes."""
    return checked(kind, unpack(data, error), error)


def unpack(data: bytes, error: _ErrorType = ValueError) -> Any:
    """Returns whatever `data` encodes, with tuples for arrays."""
    try:
        return msgpack.unpackb(data, use_list=False)
    except Exception as cause:  # the exceptions of msgpack have no common base class
        raise error(f"not msgpack: {type(cause).__name__}") from None


def checked(kind: type[_T], value: object, error: _ErrorType = ValueError) -> _T:
    """Returns an unpacked value as a `kind`."""
    try:
        result: _T = _convert(kind, value, "a value")
    except ValueError as cause:
        raise error(str(cause)) from None
    return result


def _convert(kind: Any, value: Any, name: str) -> Any:
    """Raises ValueError if the value does not fit. The message names the field, but omits the
    value, which can be huge or secret."""
    if kind is Any or type(value) is kind:
        return value
    origin, arguments = get_origin(kind), get_args(kind)
    if origin is Annotated:
        value = _convert(arguments[0], value, name)
        if (value if type(value) is int else len(value)) not in arguments[1]:
            raise ValueError(f"{name} is too large or too small")
        return value
    if origin in (Union, UnionType):
        for alternative in arguments:
            with suppress(ValueError):
                return _convert(alternative, value, name)
    elif origin is dict:
        if type(value) is dict:
            return dict(_convert_each(arguments, pair, name) for pair in value.items())
    elif origin is None and issubclass(kind, Enum):
        for member in kind:
            if type(value) is type(member.value) and value == member.value:
                return member
        raise ValueError(f"{name} is no known {kind.__name__}")
    elif kind not in _SCALARS and type(value) in (tuple, list):
        return _convert_array(kind, value, name)
    raise ValueError(f"{name} has the wrong type {type(value).__name__}")


def _convert_array(kind: Any, values: Sequence[Any], name: str) -> Any:
    origin, arguments = get_origin(kind), get_args(kind)
    if origin is None:
        fields = _fields(kind)
        _check_length(values, len(fields), kind.__name__)
        return kind(*map(_convert, fields.values(), values, fields))
    if origin is tuple and ... not in arguments:
        return _convert_each(arguments, values, name)
    items = [_convert(arguments[0], value, name) for value in values]
    return items if origin is list else tuple(items)


def _convert_each(kinds: Sequence[Any], values: Sequence[Any], name: str) -> tuple[Any, ...]:
    _check_length(values, len(kinds), name)
    return tuple(_convert(kind, value, name) for kind, value in zip(kinds, values, strict=True))


def _check_length(values: Sequence[Any], expected: int, name: str) -> None:
    if len(values) != expected:
        raise ValueError(f"{name} has {len(values)} fields instead of {expected}")


@cache
def _fields(record: type) -> dict[str, Any]:
    return get_type_hints(record, include_extras=True)
