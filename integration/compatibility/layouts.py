"""Derives a description and an example from the annotations of a message class.

Because both are derived, a new class, field, flag or enum member cannot be missing from the golden
files. The values of an example are numbered by position, so no two fields have the same value.
"""

import itertools
from collections.abc import Iterator
from typing import Any

from msgspec import inspect

_INT64 = (-(1 << 63), (1 << 63) - 1)
_Record = inspect.StructType | inspect.NamedTupleType


def fields_of(kind: type) -> list[str]:
    """Returns the name, the type and the limits of each field, in the order of the encoding."""
    record = inspect.type_info(kind)
    assert isinstance(record, _Record)
    return [f"{field.name}: {_describe(field.type)}" for field in record.fields]


def _describe(info: inspect.Type) -> str:
    match info:
        case inspect.IntType(ge=low, le=high, lt=below):
            high = below - 1 if below else high
            return "int64" if (low, high) == _INT64 else "int" + _bounds(low, high)
        case inspect.BytesType() | inspect.StrType():
            name = "str" if isinstance(info, inspect.StrType) else "bytes"
            return name + _bounds(info.min_length, info.max_length)
        case inspect.EnumType(cls=members):
            return "/".join(f"{member.name}={member.value}" for member in members)
        case inspect.UnionType(types=choices):
            return " | ".join(sorted(map(_describe, choices)))
        case inspect.TupleType(item_types=items):
            return f"[{', '.join(map(_describe, items))}]"
        case inspect.CollectionType(item_type=item):
            return f"[{_describe(item)}, ...]" + _bounds(info.min_length, info.max_length)
        case inspect.StructType(tag=int(code)):
            return f"code {code}"  # such a class has its own description
        case inspect.StructType() | inspect.NamedTupleType():
            return f"[{', '.join(fields_of(info.cls))}]"
    return type(info).__name__.removesuffix("Type").lower()


def _bounds(low: int | None, high: int | None) -> str:
    texts = ["" if bound is None else str(bound) for bound in (low, high)]
    return f"({'..'.join(texts)})" if any(texts) else ""


def example_of(kind: type, **given: object) -> Any:
    """Returns an instance with the `given` fields, and with numbered values in all others."""
    return _example(inspect.type_info(kind), itertools.count(1), given)


def _example(info: inspect.Type, numbers: Iterator[int], given: dict[str, object]) -> Any:
    match info:
        case inspect.StructType() | inspect.NamedTupleType():
            made = {field.name: _example(field.type, numbers, {}) for field in info.fields}
            return info.cls(**made | given)
        case inspect.UnionType(types=choices):
            return _example(choices[0], numbers, {})
        case inspect.TupleType(item_types=items):
            return tuple(_example(item, numbers, {}) for item in items)
        case inspect.CollectionType(item_type=item):
            return (_example(item, numbers, {}),)
    number = next(numbers)
    match info:
        case inspect.BoolType():
            return number % 2 == 1
        case inspect.EnumType(cls=members):
            return next(iter(members))
        case inspect.StrType():
            return f"s{number}".ljust(info.min_length or 0, ".")
        case inspect.BytesType():
            return f"b{number}".encode().ljust(info.min_length or 0, b".")
        case inspect.IntType(le=high, lt=below):
            return min(number, high or (below - 1 if below else number))
    return number
