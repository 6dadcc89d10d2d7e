"""Encodes the argument `json=`. base/values.py reverses it."""

import json
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import EnumType
from functools import lru_cache
from types import NoneType, UnionType
from typing import Any, Literal, Union, get_args, get_origin
from uuid import UUID

import msgspec

from metastore.client.model_aliases import with_readable_names

_MASKED = "*" * 10  # how pydantic shows a SecretStr or SecretBytes
_BINARY = (bytes, bytearray, memoryview)
_SCALARS = (str, int, float, bool, NoneType, date, datetime, time, timedelta, Decimal, UUID)
_CONTAINERS = (list, tuple, set, frozenset, dict, Union, UnionType)


def encode_json(value: object) -> bytes:
    """Raises TypeError, ValueError or RuntimeError if the value could not be read back."""
    if (adapter := _list_adapter_or_none(value)) is not None:
        text = _dumps(adapter.dump_python(value, mode="json", by_alias=True, round_trip=True))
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
    plain = dump(mode="json", by_alias=True, round_trip=True)
    if _MASKED in repr(plain) and f"('{_MASKED}')" in repr(dump()).replace("(b'", "('"):
        raise TypeError("pydantic would store a secret as asterisks; add a field_serializer for it")
    model: Any = type(value)
    return plain if _is_simple_model(model) else with_readable_names(value, plain)


def _list_adapter_or_none(value: Any) -> Any:
    """Returns the adapter that dumps a list of simple models, all of one class, in one call."""
    model: Any = type(value[0]) if type(value) is list and value else None
    if not hasattr(model, "model_dump"):
        return None
    is_simple = _is_simple_model(model) and all(type(item) is model for item in value)
    return _list_adapter(model) if is_simple else None


@lru_cache(maxsize=256)
def _list_adapter(model: Any) -> Any:
    from pydantic import TypeAdapter

    return TypeAdapter(list[model])


@lru_cache(maxsize=256)
def _is_simple_model(model: Any, outer: tuple[type, ...] = ()) -> bool:
    """Returns whether the field types of a pydantic model rule out secrets, aliases and `Any`."""
    if getattr(getattr(model, "model_dump", None), "__module__", "") != "pydantic.main":
        return False
    config, decorators = model.model_config, model.__pydantic_decorators__
    if config.get("extra") == "allow" or config.get("polymorphic_serialization"):
        return False
    if decorators.field_serializers or decorators.model_serializers or decorators.computed_fields:
        return False
    return all(
        field.serialization_alias is None
        and all(type(one).__module__ == "annotated_types" for one in field.metadata)
        and _is_simple_type(field.annotation, (*outer, model))
        for field in model.model_fields.values()
    )


def _is_simple_type(kind: Any, outer: tuple[type, ...]) -> bool:
    if (origin := get_origin(kind)) in _CONTAINERS and (arguments := get_args(kind)):
        return all(one is ... or _is_simple_type(one, outer) for one in arguments)
    if origin is not None:
        return origin is Literal
    is_known = kind in (*_SCALARS, *outer) or isinstance(kind, EnumType)
    return is_known or _is_simple_model(kind, outer)
