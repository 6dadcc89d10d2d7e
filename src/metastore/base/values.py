"""Reads a stored value as text or as JSON, for keys and messages alike."""

import json
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import is_dataclass
from types import UnionType
from typing import Any, TypeVar, Union, get_args, get_origin, overload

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
    def json(self, kind: type[Value]) -> Value: ...
    @overload
    def json(self, kind: object = ...) -> Any: ...
    def json(self, kind: object = object) -> object:
        """Parses the value as JSON.

        Args:
            kind: The expected type, which type checkers use as the return type. A pydantic model
                or a dataclass is built from the value and validated, also in `list[Model]`. For
                `list[int]`, `dict[str, int]` or a TypedDict, only the outer type is checked. Unions
                such as `int | None` work, as do datetimes, UUIDs, enums and sets.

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
        if _has_outer_type(found, kind):
            return found
        # Nothing converts to a list or a dict, and msgspec rejects some valid types of their items.
        if _outer_type(kind) not in (list, dict):
            with suppress(msgspec.ValidationError):
                # Without `builtin_types`, msgspec would decode a string as Base64.
                return msgspec.convert(found, kind, builtin_types=(bytes, bytearray))
        name = kind.__name__ if isinstance(kind, type) else kind
        raise ValueError(f"the value is not of type {name}: {found!r:.60}")


def _outer_type(kind: object) -> object:
    outer = get_origin(kind) or kind
    # A TypedDict. `typing.is_typeddict` does not recognize the one from typing_extensions.
    return dict if hasattr(outer, "__required_keys__") else outer


def _has_outer_type(value: object, kind: object) -> bool:
    """Returns whether the value is of this type, without looking at the items of a container."""
    outer = _outer_type(kind)
    if outer is Any:
        return True
    if outer in (Union, UnionType):
        return any(_has_outer_type(value, member) for member in get_args(kind))
    if outer is int:
        return type(value) is int  # excludes bool
    return isinstance(outer, type) and isinstance(value, outer)


def _classes_in(kind: object) -> Iterator[object]:
    yield get_origin(kind) or kind
    for argument in get_args(kind):
        yield from _classes_in(argument)


def _to_model(kind: Any, plain: object) -> object:
    """Reverses the conversion that the argument `json=` applies."""
    # Bypass msgspec, so that pydantic's ValidationError reaches the caller.
    if hasattr(kind, "model_validate"):
        return _validate(kind, plain)
    if any(hasattr(cls, "__pydantic_validator__") for cls in _classes_in(kind)):
        from pydantic import TypeAdapter  # msgspec would skip the checks of pydantic's dataclasses

        adapter = TypeAdapter(kind)
        return _in_either_mode(adapter.validate_python, adapter.validate_json, plain)
    return msgspec.convert(plain, kind, str_keys=True, dec_hook=_validate)


def _validate(kind: Any, plain: object) -> object:
    """Builds a pydantic model. For any other class, returns the value for msgspec to check."""
    if not hasattr(kind, "model_validate"):
        return plain
    if not kind.model_validate.__module__.startswith("pydantic."):
        return kind.model_validate(plain)  # the JSON mode would bypass this override
    return _in_either_mode(kind.model_validate, kind.model_validate_json, plain)


def _in_either_mode(
    validate_python: Callable[[object], object],
    validate_json: Callable[[str], object],
    plain: object,
) -> object:
    """Validates in pydantic's Python mode, and in its JSON mode if that fails.

    A strict model accepts a string for a datetime only in JSON mode. That mode must not come first,
    because it would turn the string "2024" of a `datetime | str` field into a datetime.
    """
    text = json.dumps(plain)  # now, because a validator may change `plain` in place
    try:
        return validate_python(plain)
    except ValueError:
        return validate_json(text)
