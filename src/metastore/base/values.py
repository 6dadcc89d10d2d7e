"""Reads a stored value as text or as JSON, for keys and messages alike."""

import json
from collections.abc import Iterator
from dataclasses import is_dataclass
from typing import Any, TypeVar, get_args, get_origin, overload

import msgspec

Value = TypeVar("Value")


class HasValue:
    """Reads `value` as text or as JSON."""

    __slots__ = ()
    value: bytes

    @property
    def text(self) -> str:
        """The value as text.

        Raises:
            UnicodeDecodeError: The value is not UTF-8.
        """
        return self.value.decode()

    @overload
    def json(self) -> Any: ...
    @overload
    def json(self, kind: type[Value]) -> Value: ...
    def json(self, kind: type[object] = object) -> object:
        """Parses the value as JSON.

        Args:
            kind: The expected type, which type checkers use as the return type. A pydantic model
                or a dataclass is built from the value and validated, also in `list[Model]`. For a
                built-in type such as `dict` or `list[int]`, only the outer type is checked.

        Raises:
            ValueError: The value is not valid JSON, or is not of type `kind`.
            TypeError: `kind` is not supported, such as a union of dataclasses.
            NameError: The type of a dataclass field is not imported at run time.
        """
        try:
            found = json.loads(self.value)
        except RecursionError:
            raise ValueError("the value is nested too deeply") from None
        if any(hasattr(cls, "model_validate") or is_dataclass(cls) for cls in _classes_in(kind)):
            return _to_model(kind, found)
        kind = get_origin(kind) or kind
        if kind is float and type(found) is int:  # JSON has only one kind of number
            return float(found)
        if not isinstance(found, kind) or (kind is int and type(found) is bool):
            raise ValueError(f"the value is not of type {kind.__name__}: {found!r:.60}")
        return found


def _classes_in(kind: object) -> Iterator[object]:
    yield get_origin(kind) or kind
    for argument in get_args(kind):
        yield from _classes_in(argument)


def _to_model(kind: Any, plain: object) -> object:
    """Reverses the conversion that the argument `json=` applies."""

    def validate(inner: Any, value: object) -> object:
        return inner.model_validate(value) if hasattr(inner, "model_validate") else value

    # Bypass msgspec, so that pydantic's ValidationError reaches the caller.
    if hasattr(kind, "model_validate"):
        return validate(kind, plain)
    if any(hasattr(cls, "__pydantic_validator__") for cls in _classes_in(kind)):
        from pydantic import TypeAdapter  # msgspec would skip the checks of pydantic's dataclasses

        return TypeAdapter(kind).validate_python(plain)
    return msgspec.convert(plain, kind, str_keys=True, dec_hook=validate)
