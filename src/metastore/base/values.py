"""Reads a stored value as text or as JSON, for keys and messages alike."""

import json
from collections.abc import Callable, Iterator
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
    def json(self, kind: type[Value]) -> Value: ...
    @overload
    def json(self, kind: object = ...) -> Any: ...
    def json(self, kind: object = object) -> object:
        """Parses the value as JSON.

        Args:
            kind: The expected type, which type checkers use as the return type. The whole value is
                converted to it and validated, as in `list[UUID]`, `int | None` or a pydantic model.
                A dataclass or a TypedDict keeps only the keys that it declares.

        Raises:
            ValueError: The value is not valid JSON, or is not of type `kind`.
            TypeError: `kind` is not supported, such as a union of dataclasses or of TypedDicts.
            NameError: The type of a field is not imported at run time.
        """
        try:
            found = json.loads(self.value)
        except RecursionError:
            raise ValueError("the value is nested too deeply") from None
        try:
            return found if kind is object else _convert(kind, found)
        except msgspec.ValidationError as error:
            name = kind.__name__ if isinstance(kind, type) else kind
            raise ValueError(f"the value is not of type {name}: {error}") from error


def _classes_in(kind: object, outer_aliases: tuple[object, ...] = ()) -> Iterator[object]:
    yield (origin := get_origin(kind) or kind)
    for argument in get_args(kind):
        yield from _classes_in(argument, outer_aliases)
    if hasattr(origin, "__value__") and origin not in outer_aliases:  # made by a `type` statement
        yield from _classes_in(origin.__value__, (*outer_aliases, origin))


def _needs_pydantic(cls: object) -> bool:
    """Returns True for pydantic's models and dataclasses, and for its types such as `JsonValue`."""
    is_own_type = str(getattr(cls, "__module__", "")).startswith("pydantic.")
    return is_own_type or hasattr(cls, "__pydantic_validator__")


def _convert(kind: Any, plain: object) -> object:
    """Reverses the conversion that the argument `json=` applies."""
    # Bypass msgspec, so that pydantic's ValidationError reaches the caller.
    if hasattr(kind, "model_validate"):
        return _validate(kind, plain)
    if any(map(_needs_pydantic, _classes_in(kind))):
        from pydantic import TypeAdapter  # msgspec would skip the checks of pydantic's dataclasses

        adapter = TypeAdapter(kind)
        return _in_either_mode(adapter.validate_python, adapter.validate_json, plain)
    binary = (bytes, bytearray)  # for which msgspec would decode a string as Base64
    return msgspec.convert(plain, kind, builtin_types=binary, str_keys=True, dec_hook=_validate)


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
