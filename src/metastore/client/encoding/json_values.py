"""Encodes the argument `json=`. base/values.py reverses it."""

import json
import math
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import EnumType
from functools import lru_cache
from types import NoneType
from typing import Any, Literal, Union, get_args, get_origin
from uuid import UUID

import msgspec

from metastore.client.encoding.model_aliases import with_readable_names

_MASKED = "*" * 10  # how pydantic shows a SecretStr or SecretBytes
_BINARY = (bytes, bytearray, memoryview)
_SCALARS = (str, int, float, bool, NoneType, date, datetime, time, timedelta, Decimal, UUID)
_CONTAINERS = (list, tuple, set, frozenset, dict, Union)
_NAN_OPTION = "ser_json_inf_nan"
# Prefixes in a model's config. pydantic takes the first ones only from the outermost type.
_CALL_OPTIONS = ("ser_json_", "polymorphic_serialization")
_DUMP_OPTIONS = (*_CALL_OPTIONS, "json_encoders")
_OPTIONS = {"mode": "json", "by_alias": True, "round_trip": True}


def encode_json(value: Any) -> bytes:
    """Raises TypeError, ValueError or RuntimeError if the value could not be read back."""
    kind = type(value[0]) if type(value) is list and value else None
    if _is_simple_model(kind) and all(type(item) is kind for item in value):
        text = _dumps(_dump(value))
        if _MASKED not in text:  # an assignment can put a secret into a field of any type
            return text.encode()
    return _dumps(value).encode()


def _dumps(value: object) -> str:
    # NaN is not JSON, so applications in other languages could not read it. pydantic's own encoder
    # would turn it into null.
    return json.dumps(value, ensure_ascii=False, allow_nan=False, default=_to_plain)


def _to_plain(value: object) -> object:
    """Converts an object that the module `json` does not know, such as a dataclass."""
    # Msgspec would encode bytes as Base64, and they would be read back as a string.
    if isinstance(value, _BINARY):
        raise TypeError("bytes are not JSON serializable; decode them, or pass them as the value")
    return msgspec.to_builtins(value, builtin_types=_BINARY, str_keys=True, enc_hook=_convert_other)


def _convert_other(value: object) -> object:
    """Converts what msgspec does not know: subclasses of dates, and pydantic models."""
    if isinstance(value, date | time):  # pendulum, pandas and freezegun subclass these types
        return value.isoformat().replace("+00:00", "Z")
    if (dump := getattr(value, "model_dump", None)) is None:
        raise TypeError(f"the type {type(value).__name__} is not supported")
    is_simple, is_usual = _is_simple_model(type(value)), _has_usual_dump(type(value))
    plain = _dump([value])[0] if is_usual and not is_simple else dump(**_OPTIONS)
    text = repr(plain)
    if _MASKED in text and f"('{_MASKED}')" in repr(dump()).replace("(b'", "('"):
        raise TypeError("pydantic would store a secret as asterisks; add a field_serializer for it")
    if is_simple:
        return plain
    if not is_usual and "None" in text and _passes_nan_on(value):
        _dumps(_dump([value]))  # raises, unless a serializer or the config asks for null
    return with_readable_names(value, plain)


def _passes_nan_on(model: Any) -> bool:
    """Returns whether a replaced `model_dump`, such as SQLModel's, leaves a NaN to pydantic."""
    if not hasattr(model, "__pydantic_validator__"):
        return False
    found: list[str] = []
    with suppress(TypeError, ValueError):  # only the JSON mode has to work
        plain = model.model_dump(**_OPTIONS | {"mode": "python"})
        text = json.dumps(plain, skipkeys=True, default=lambda _: None)
        json.loads(text, parse_constant=found.append)
    return bool(found)


def _dump(models: list[Any]) -> Any:
    """Dumps models of one class. Unlike `model_dump`, it keeps a NaN where no type says `float`."""
    kind: Any = type(models[0])
    return _list_adapter(kind, kind.__pydantic_validator__).dump_python(models, **_OPTIONS)


# In the keys of both caches, the validator stands for the schema, which `model_rebuild` replaces.
@lru_cache(maxsize=256)
def _list_adapter(model: Any, _validator: object) -> Any:
    from pydantic import TypeAdapter

    given = model.model_config.items()
    config: Any = {name: one for name, one in given if name.startswith(_CALL_OPTIONS)}
    return TypeAdapter(list[model], config={_NAN_OPTION: "constants"} | config)


def _has_usual_dump(model: Any) -> bool:
    """Returns whether this is a class of pydantic models that does not replace `model_dump`."""
    # `functools.wraps` copies a function's `__module__`, but not its globals.
    variables = getattr(getattr(model, "model_dump", None), "__globals__", {})
    return bool(variables.get("__name__") == "pydantic.main")


def _is_simple_model(model: Any) -> bool:
    """Returns whether the field types of a pydantic model rule out secrets, aliases and `Any`."""
    return _has_usual_dump(model) and _has_simple_schema(model, model.__pydantic_validator__)


@lru_cache(maxsize=256)
def _has_simple_schema(model: Any, _validator: object) -> bool:
    return _is_simple_type(model, seen=set())


def _is_simple_type(kind: Any, seen: set[type]) -> bool:
    if (origin := get_origin(kind)) in _CONTAINERS and (arguments := get_args(kind)):
        return all(one is ... or _is_simple_type(one, seen) for one in arguments)
    if not isinstance(kind, type):
        return origin is Literal
    if isinstance(kind, EnumType):
        members: list[Any] = list(kind)
        return all(math.isfinite(one.value) for one in members if isinstance(one.value, float))
    if kind in _SCALARS or kind in seen:
        return True
    seen.add(kind)
    return _has_usual_dump(kind) and _has_simple_fields(kind, seen)


def _has_simple_fields(model: Any, seen: set[type]) -> bool:
    config, decorators = model.model_config, model.__pydantic_decorators__
    if config.get("extra") == "allow" or any(one.startswith(_DUMP_OPTIONS) for one in config):
        return False
    if decorators.field_serializers or decorators.model_serializers or decorators.computed_fields:
        return False
    return all(
        field.serialization_alias is None
        and all(type(one).__module__ == "annotated_types" for one in field.metadata)
        and _is_simple_type(field.annotation, seen)
        for field in model.model_fields.values()
    )
