"""Reads a stored value as text or as JSON, for keys and messages alike."""

import dataclasses
import json
from collections.abc import Callable, Iterator
from contextlib import suppress
from enum import Enum, auto
from functools import lru_cache
from importlib.util import find_spec
from typing import (
    Any,
    Never,
    get_args,
    get_origin,
    get_type_hints,
    overload,
)

import msgspec

_JSON_TYPES = (dict, list, str, int, float, bool, type(None))
_FIELD = "stored_value"  # see `_prepare`
_ADVICE = "use a pydantic model instead"
# How the types of pydantic's errors begin if a number, a length or a pattern is out of bounds.
_CONSTRAINTS = ("greater_than", "less_than", "multiple_of", "too_", "string_too_", "string_pattern")
_CONSTRAINT_MODULES = ("annotated_types", "pydantic.fields", "pydantic.types")
_VALIDATOR_MODULE = "pydantic.functional_validators"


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
    def json[Value](self, kind: type[Value]) -> Value: ...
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
            TypeError: `kind` or one of its fields has a type that only a pydantic model supports,
                such as `Path` or a union of dataclasses.
            NameError: The type of a field is not imported at run time.
        """
        try:
            found = json.loads(self.value)
        except RecursionError:
            raise ValueError("the value is nested too deeply") from None
        return found if kind is object else _convert(kind, found, self.value)


class _UnsupportedClass(TypeError):
    """A class that no JSON value can be converted to."""


def _classes_in(kind: object, outer_aliases: tuple[object, ...] = ()) -> Iterator[object]:
    yield (origin := get_origin(kind) or kind)
    for argument in get_args(kind):
        yield from _classes_in(argument, outer_aliases)
    if hasattr(origin, "__value__") and origin not in outer_aliases:  # made by a `type` statement
        yield from _classes_in(origin.__value__, (*outer_aliases, origin))


def _needs_pydantic(cls: object) -> bool:
    """Returns True for pydantic's models and dataclasses, for its types such as `JsonValue`, and
    for its markers such as `Field`."""
    is_own_type = str(getattr(cls, "__module__", "")).startswith("pydantic.")
    return is_own_type or hasattr(cls, "__pydantic_validator__")


def _convert(kind: Any, plain: object, stored: bytes) -> object:
    """Reverses the conversion that the argument `json=` applies. `plain` is `stored`, parsed."""

    def encode() -> str:
        return json.dumps(json.loads(stored))  # a validator may have changed `plain` in place

    # Bypass msgspec, so that pydantic's ValidationError reaches the caller.
    if hasattr(kind, "model_validate"):
        return _validate(kind, plain, encode)
    reader, adapter, holder = _prepare(_Kind(kind))
    if reader in (_Reader.MSGSPEC, _Reader.MSGSPEC_WITH_CONSTRAINTS):
        converted = _convert_with_msgspec(kind, holder, plain)
        if reader is _Reader.MSGSPEC_WITH_CONSTRAINTS:
            _check_constraints(adapter, stored)
        return converted
    if reader is _Reader.PYDANTIC_WITH_TYPES:
        _convert_with_msgspec(kind, holder, json.loads(stored))
    return _in_either_mode(adapter.validate_python, adapter.validate_json, plain, encode)


class _Reader(Enum):
    """Which library builds the result, and what the other one checks."""

    MSGSPEC = auto()
    MSGSPEC_WITH_CONSTRAINTS = auto()  # which msgspec would skip
    PYDANTIC = auto()
    PYDANTIC_WITH_TYPES = auto()  # for `extra_items`; pydantic alone would accept "5" for an int


class _Kind:
    """A type as the key of a cache. It may be unhashable, and the order of a union matters."""

    def __init__(self, kind: Any) -> None:
        self.kind, self.classes = kind, list(_classes_in(kind))
        validators = [getattr(one, "__pydantic_validator__", None) for one in self.classes]
        self._parts = (kind, self.classes, validators)  # `model_rebuild` replaces a validator

    def __hash__(self) -> int:
        return hash(repr(self.kind))

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _Kind) and self._parts == other._parts


@lru_cache(maxsize=256)  # building an adapter takes longer than a request
def _prepare(key: _Kind) -> tuple[_Reader, Any, type[Any]]:
    """Also returns a Struct with one field of this type. msgspec compiles a Struct only once, but a
    type such as `list[Literal["a"]]` in each call, and can then lose Ctrl-C (see `compile_now`)."""
    # The alias keeps a string from being evaluated as an annotation.
    type hidden = key.kind  # type: ignore[name-defined]
    return *_reader_of(key), msgspec.defstruct("Holder", [(_FIELD, hidden)])


def _reader_of(key: _Kind) -> tuple[_Reader, Any]:
    """Also returns pydantic's TypeAdapter, if the reader needs it."""
    if any(map(_needs_pydantic, key.classes)):
        return _Reader.PYDANTIC, _make_adapter(key.kind)
    parts = key.classes.copy()
    with suppress(NameError, TypeError):  # msgspec reports the fields that it needs
        for _, hint in _fields_in(key.kind, set(), include_extras=True):
            parts += _classes_in(hint)
    if any(map(_extra_items_of, parts)):
        if any(map(_is_record, parts)):  # pydantic would drop its aliased and `init=False` fields
            problem = "mixes extra_items with a dataclass or a Struct"
            raise TypeError(f"{_name_of(key.kind)} {problem}; {_ADVICE}")
        if find_spec("pydantic") is None:
            raise TypeError(f"{_name_of(key.kind)} has extra_items; install pydantic to read it")
        return _Reader.PYDANTIC_WITH_TYPES, _make_adapter(key.kind)
    modules = {type(one).__module__ for one in parts}
    # After a validator, which msgspec ignores, the constraints would apply to another value.
    if not modules.isdisjoint(_CONSTRAINT_MODULES) and _VALIDATOR_MODULE not in modules:
        # pydantic may be missing, and it cannot build a Struct or a pattern with a lookahead. Such
        # a type must remain readable, and the errors of these cases have no common base.
        with suppress(Exception):
            return _Reader.MSGSPEC_WITH_CONSTRAINTS, _make_adapter(key.kind)
    return _Reader.MSGSPEC, None


def _is_record(cls: object) -> bool:
    is_record = dataclasses.is_dataclass(cls) or hasattr(cls, "__struct_fields__")
    return isinstance(cls, type) and is_record and not _needs_pydantic(cls)


def _make_adapter(kind: Any) -> Any:
    from pydantic import PydanticUserError, TypeAdapter

    try:
        return TypeAdapter(kind)
    except PydanticUserError as error:
        problem = "mixes pydantic's types with a class that pydantic cannot build"
        raise TypeError(f"{_name_of(kind)} {problem}; {_ADVICE}") from error


def _extra_items_of(cls: object) -> list[object]:
    """Returns the type of the other keys that a TypedDict declares or inherits (PEP 728), if any.
    msgspec would drop these keys."""
    extra = getattr(cls, "__extra_items__", Never)
    if repr(extra).endswith("NoExtraItems"):  # `typing` and `typing_extensions` each have one
        bases = getattr(cls, "__orig_bases__", ())
        return [one for base in bases for one in _extra_items_of(get_origin(base) or base)]
    return [] if extra is Never else [extra]


def _check_constraints(adapter: Any, stored: bytes) -> None:
    """Raises ValueError for a constraint that msgspec ignores, such as `PositiveInt`. Other errors
    do not count, because pydantic reads a dataclass differently from how it was stored."""
    from pydantic import ValidationError

    try:
        adapter.validate_json(stored, by_name=True)  # a dataclass is stored without its aliases
    except ValidationError as error:
        if any(one["type"].startswith(_CONSTRAINTS) for one in error.errors()):
            raise
    except TypeError:
        pass  # the constraint does not apply to this member of a union, as `gt` to a str


def _convert_with_msgspec(kind: Any, holder: type[Any], plain: object) -> object:
    binary = (bytes, bytearray)  # for which msgspec would decode a string as Base64
    try:
        held = msgspec.convert(
            {_FIELD: plain}, holder, builtin_types=binary, str_keys=True, dec_hook=_build
        )
    except msgspec.ValidationError as error:  # its text ends with the path of the field
        problem = str(error).replace(f"`$.{_FIELD}", "`$").removesuffix(" - at `$`")
        if isinstance(error.__cause__, _UnsupportedClass):
            raise TypeError(f"cannot read {_name_of(kind)}: {problem}; {_ADVICE}") from None
        raise ValueError(f"the value is not of type {_name_of(kind)}: {problem}") from error
    except (TypeError, RecursionError) as error:
        if _is_supported(kind):
            raise
        fields = (name for name, hint in _fields_in(kind, set()) if not _is_supported(hint))
        field = next(fields, "")
        subject = f"the type of the field {field}" if field else f"the type {_name_of(kind)}"
        raise TypeError(f"{subject} is not supported; {_ADVICE}") from error
    return getattr(held, _FIELD)


def _is_supported(kind: Any) -> bool:
    try:
        msgspec.json.Decoder(kind)
    except TypeError, RecursionError:  # msgspec expands a recursive alias without end
        return False
    return True


def _fields_in(
    kind: object, seen: set[type], *, include_extras: bool = False
) -> Iterator[tuple[str, object]]:
    """Yields the name and the type of each field within `kind`, the innermost first."""
    for cls in _classes_in(kind):
        if isinstance(cls, type) and cls not in seen and not _needs_pydantic(cls):
            seen.add(cls)
            hints = get_type_hints(cls, include_extras=include_extras)
            for name, hint in [*hints.items(), *(("*", one) for one in _extra_items_of(cls))]:
                yield from _fields_in(hint, seen, include_extras=include_extras)
                yield f"{cls.__name__}.{name}", hint


def _name_of(kind: object) -> str:
    return kind.__name__ if isinstance(kind, type) else str(kind)


def _build(kind: Any, plain: object) -> object:
    """Builds an instance of a class that msgspec does not know."""
    if hasattr(kind, "model_validate"):
        text = json.dumps(plain)  # now, because a validator may change `plain` in place
        return _validate(kind, plain, lambda: text)
    cls = get_origin(kind) or kind
    if isinstance(plain, cls) or any(isinstance(json_type(), cls) for json_type in _JSON_TYPES):
        return plain  # `cls` is abstract, such as `numbers.Real`, and msgspec checks the value
    raise _UnsupportedClass(f"the class {_name_of(cls)} is not supported")


def _validate(kind: Any, plain: object, encode: Callable[[], str]) -> object:
    """Builds a pydantic model."""
    if not kind.model_validate.__module__.startswith("pydantic."):
        return kind.model_validate(plain)  # the JSON mode would bypass this override
    return _in_either_mode(kind.model_validate, kind.model_validate_json, plain, encode)


def _in_either_mode(
    validate_python: Callable[[object], object],
    validate_json: Callable[[str], object],
    plain: object,
    encode: Callable[[], str],
) -> object:
    """Validates in pydantic's Python mode, and in its JSON mode if that fails.

    A strict model accepts a string for a datetime only in JSON mode. That mode must not come first,
    because it would turn the string "2024" of a `datetime | str` field into a datetime.
    """
    try:
        return validate_python(plain)
    except ValueError:
        return validate_json(encode())
