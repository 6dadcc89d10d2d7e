"""Stores a field of a pydantic model under its serialization alias only if the model reads it.

Pydantic writes a field under its serialization alias, but reads it under its validation alias. If
the two differ, a stored field would silently be read back as its default.

Only keys are renamed: every dumped value is kept, in its order, whatever a serializer has done.
"""

from collections.abc import Collection, Mapping, Sequence, Set
from dataclasses import is_dataclass
from typing import Any


def with_readable_names(value: Any, dumped: object) -> object:
    """Returns `dumped`, the result of dumping `value` by alias, with the fields of all models
    renamed where necessary."""
    if not isinstance(dumped, dict | list):
        return dumped
    if getattr(value, "__pydantic_root_model__", False):
        return with_readable_names(value.root, dumped)
    if isinstance(dumped, list):
        if isinstance(value, Sequence | Set):
            return _rename_in_items(value, dumped)
    elif hasattr(type(value), "model_fields"):
        return _rename_fields(value, dumped)
    elif is_dataclass(value):
        return {key: with_readable_names(getattr(value, key, None), dumped[key]) for key in dumped}
    elif isinstance(value, Mapping):
        items = _rename_in_items(list(value.values()), list(dumped.values()))
        return dict(zip(dumped, items, strict=True))
    return dumped  # a custom serializer has changed the structure


def _rename_in_items(values: Collection[object], dumped: list[object]) -> list[object]:
    if len(values) != len(dumped):
        return dumped  # a custom serializer has added or removed items
    originals = iter(values)
    return [with_readable_names(next(originals, None), item) for item in dumped]


def _rename_fields(model: Any, dumped: dict[str, object]) -> dict[str, object]:
    fields = type(model).model_fields
    names = {field.serialization_alias or name: name for name, field in fields.items()}
    renamed = {}
    for key, item in dumped.items():
        if (name := names.get(key)) is None:  # an extra field
            renamed[key] = item
            continue
        stored_key = key
        if key != name:
            readable = _readable_names(type(model), name)
            if key not in readable:
                unused = (one for one in readable if one not in dumped and one not in renamed)
                stored_key = next(unused, key)
        # Unlike getattr(), vars() does not warn about a deprecated field.
        renamed[stored_key] = with_readable_names(vars(model).get(name), item)
    return renamed


def _readable_names(model_class: Any, name: str) -> list[str]:
    """Returns the keys under which a model reads this field."""
    config = model_class.model_config
    alias = model_class.model_fields[name].validation_alias
    if alias is None or config.get("validate_by_alias") is False:
        return [name]
    choices = getattr(alias, "choices", [alias])  # AliasChoices
    paths = [getattr(choice, "path", [choice]) for choice in choices]  # AliasPath
    names = [path[0] for path in paths if len(path) == 1]
    if config.get("populate_by_name") or config.get("validate_by_name"):
        names.append(name)
    return names
