"""A list of pydantic models is stored exactly like its items, although one call dumps it."""

import dataclasses
import enum
import functools
import math
import typing
from collections.abc import Iterable
from datetime import UTC, datetime
from typing import Annotated, Any, Literal

import msgspec
import pydantic
import pytest
import typing_extensions

from metastore import KeyValue
from metastore.client.encoding.json_values import _is_simple_model, encode_json

Color = enum.Enum("Color", "RED")
Limit = enum.Enum("Limit", {"NONE": math.inf})


class Renamed(pydantic.BaseModel):
    is_paid: bool = pydantic.Field(True, serialization_alias="isPaid")


class Tree(pydantic.BaseModel):
    size: pydantic.PositiveInt = 1
    children: list[Tree] = []


class Overridden(pydantic.BaseModel):
    @functools.wraps(pydantic.BaseModel.model_dump)
    def model_dump(self, **_: Any) -> Any:
        return "own"


class Delegating(pydantic.BaseModel):
    field: Any

    def model_dump(self, **options: Any) -> Any:
        return super().model_dump(**options)


def model_with(kind: Any, value: object, **config: Any) -> Any:
    return pydantic.create_model("Item", __config__=config, field=(kind, ...))(field=value)


@pytest.mark.parametrize(
    ("model", "is_simple"),
    [
        (model_with(dict[str, tuple[float | None, ...]], {"ä": (1e22, None)}), True),
        (model_with(datetime, datetime(2020, 1, 1, tzinfo=UTC)), True),
        (model_with(Color | Literal["none"], Color.RED), True),
        (model_with(str, "*" * 10), True),
        (Tree(children=[Tree()]), True),
        (Renamed(), False),
        (Overridden(), False),
        (model_with(list[Renamed], [Renamed()]), False),
        (model_with(Any, Renamed()), False),
        (model_with(list, [Renamed()]), False),
        (model_with(Annotated[int, pydantic.PlainSerializer(str)], 1), False),
        (model_with(int, 1, extra="allow"), False),
        (model_with(int, 1, ser_json_timedelta="float"), False),
    ],
)
def test_a_list_is_encoded_like_its_items(model: Any, is_simple: bool) -> None:
    assert _is_simple_model(type(model)) == is_simple
    assert encode_json([model, model]) == b"[%s, %s]" % ((encode_json(model),) * 2)


def test_each_of_many_classes_that_refer_to_each_other_is_checked_once() -> None:
    names = [f"Node{number}" for number in range(14)]
    field = (f"list[{' | '.join(names)}]", [])
    classes = {name: pydantic.create_model(name, arguments=field) for name in names}
    for one in classes.values():
        one.model_rebuild(_types_namespace=classes)
    assert _is_simple_model(classes["Node0"])  # a walk along every path would take years


def test_a_subclass_in_a_list_keeps_its_fields() -> None:
    class Oak(Tree):
        age: int = 7

    assert encode_json([Tree(), Oak()]).endswith(b'"age": 7}]')


@pytest.mark.parametrize("number", [math.nan, math.inf])
def test_a_list_of_models_refuses_a_number_that_is_not_json(number: float) -> None:
    with pytest.raises(ValueError, match="not JSON"):
        encode_json([model_with(float, number)])


@pytest.mark.parametrize(
    "model",
    [
        model_with(Any, math.nan),
        model_with(dict, {1: [None, (-math.inf,)]}),
        model_with(Any, {1.0, math.inf}),
        model_with(Any, model_with(float, math.nan)),
        model_with(type(inner := model_with(Any, math.nan)), inner),
        model_with(Limit, Limit.NONE),
        Delegating(field=[math.nan]),
        model_with(Annotated[str, pydantic.PlainSerializer(lambda text: [float(text)])], "nan"),
        type(model_with(int, 1, extra="allow"))(field=1, other=math.nan),
    ],
)
def test_a_number_that_pydantic_would_turn_into_null_is_refused(model: Any) -> None:
    for value in (model, [model], {"a": model}):
        with pytest.raises(ValueError, match="not JSON compliant"):
            encode_json(value)


def test_a_nan_in_an_iterable_or_in_embedded_json_does_not_become_null() -> None:
    with pytest.raises(ValueError, match="not JSON compliant"):
        encode_json(model_with(Iterable[Any], [math.nan]))
    assert encode_json(model_with(pydantic.Json[Any], "[NaN]")) == b'{"field": "[NaN]"}'


def test_a_replaced_model_dump_can_turn_nan_into_null() -> None:
    class Cleaning(Delegating):
        def model_dump(self, **_: Any) -> Any:
            return {"field": None, "unit": "nan"}

    assert encode_json(Cleaning(field=math.nan)) == b'{"field": null, "unit": "nan"}'


def test_a_replaced_model_dump_always_gets_its_options() -> None:
    class Tagging(Delegating):
        def model_dump(self, **options: Any) -> Any:
            return super().model_dump(**options) | {"mode": options["mode"]}

    assert encode_json(Tagging(field=None)) == b'{"field": null, "mode": "json"}'


def test_the_search_for_nan_dumps_a_model_with_its_aliases_and_options() -> None:
    class User(pydantic.BaseModel, ser_json_bytes="base64"):
        data: Any = pydantic.Field(alias="userData")

        @pydantic.model_serializer(mode="wrap")
        def unwrap(self, handler):
            return {"data": handler(self)["userData"]}

    assert encode_json(User(userData=[b"\xff\xfe", None])) == b'{"data": ["__4=", null]}'


def test_a_model_that_can_be_dumped_only_once_is_stored() -> None:
    class Peak(pydantic.BaseModel):
        numbers: Annotated[Iterable[int], pydantic.PlainSerializer(lambda found: max(found))]
        note: Any = None

    assert encode_json(Peak(numbers=[1, 2])) == b'{"numbers": 2, "note": null}'


def test_a_null_that_the_application_wants_is_stored() -> None:
    class Point(pydantic.BaseModel, frozen=True):
        x: Any = None

    as_null = Annotated[float, pydantic.PlainSerializer(lambda _: None)]
    as_text = Annotated[float, pydantic.PlainSerializer(str, when_used="json")]
    model = model_with(tuple[as_null, as_text, Any], (math.nan, math.inf, None))
    assert encode_json(model) == b'{"field": [null, "inf", null]}'
    only_in_json = Annotated[float, pydantic.PlainSerializer(lambda _: None, when_used="json")]
    assert encode_json(model_with(only_in_json, math.nan)) == b'{"field": null}'
    assert encode_json(model_with(Any, math.nan, ser_json_inf_nan="null")) == b'{"field": null}'
    assert encode_json(model_with(set[Point], {Point()})) == b'{"field": [{"x": null}]}'


@pytest.mark.filterwarnings("ignore:Pydantic serializer warnings")
def test_a_list_of_models_refuses_a_secret_that_was_assigned_without_validation() -> None:
    model = model_with(str, "")
    model.field = pydantic.SecretStr("password")
    with pytest.raises(TypeError, match="secret"):
        encode_json([model])


def test_types_that_are_equal_or_look_alike_are_read_with_their_own_adapters() -> None:
    first, second = (type(model_with(int, 1)) for _ in range(2))
    item = KeyValue(b"", b'[{"field": 1}]', 0, 0, 0, 0)
    for model in (first, second):
        assert type(item.json(list[model])[0]) is model
        assert type(item.json(list[first | second])[0]) is first
        assert type(item.json(list[second | first])[0]) is second
        assert item.json(Annotated[list[model], {"unhashable": 1}])


def test_a_model_that_was_rebuilt_is_stored_and_read_by_its_new_schema() -> None:
    model, item = model_with(int, 1), KeyValue(b"", b'[{"field": 1, "other": 2}]', 0, 0, 0, 0)
    kind = type(model)
    assert (encode_json([model]), item.json(list[kind])) == (b'[{"field": 1}]', [model])
    kind.model_config["extra"] = "forbid"
    kind.model_fields["field"].serialization_alias = "Field"
    kind.model_rebuild(force=True)
    assert encode_json(model) == b'{"field": 1}'
    with pytest.raises(pydantic.ValidationError):
        item.json(list[kind])


def test_a_list_uses_a_model_dump_that_was_patched(monkeypatch: pytest.MonkeyPatch) -> None:
    encode_json([Tree()])
    monkeypatch.setattr(pydantic.BaseModel, "model_dump", lambda *_, **__: "own")
    assert encode_json([Tree()]) == b'["own"]'


def read(text: bytes, kind: object) -> Any:
    return KeyValue(b"", text, 0, 0, 0, 0).json(kind)


@pytest.mark.parametrize(
    ("field", "valid", "invalid"),
    [
        (pydantic.PositiveInt, 1, -1),
        (Annotated[int, pydantic.Field(gt=0)], 1, -1),
        (Annotated[str, pydantic.StringConstraints(max_length=1)], "a", "ab"),
    ],
    ids=["PositiveInt", "Field", "StringConstraints"],
)
def test_a_constraint_is_checked_outside_of_a_model(
    field: Any, valid: object, invalid: object
) -> None:
    for kind in (dict[str, field], dataclasses.make_dataclass("Limits", [("size", field)])):
        assert read(encode_json({"size": valid}), kind)
        with pytest.raises(ValueError, match=r"greater than 0|at most 1"):
            read(encode_json({"size": invalid}), kind)


def test_a_dataclass_with_a_constraint_is_read_as_it_was_stored() -> None:
    @dataclasses.dataclass
    class User:
        user_id: Annotated[int, pydantic.Field(gt=0, alias="userId")]
        visits: int = dataclasses.field(init=False, default=0)

    (user := User(1)).visits = 5
    assert read(encode_json(user), User) == user
    with pytest.raises(ValueError, match="greater than 0"):
        read(encode_json(User(-1)), User)


def test_only_a_constraint_fails_the_second_read_of_a_dataclass() -> None:
    kind = dataclasses.make_dataclass("Limits", [("size", pydantic.PositiveInt)])
    kind.__pydantic_config__ = {"extra": "forbid"}
    assert read(b'{"size": 1, "unknown": 2}', kind) == kind(1)


@pytest.mark.parametrize(
    ("field", "value"),
    [
        (Annotated[list[str], pydantic.BeforeValidator(lambda text: text.split(","))], ["a"]),
        (Annotated[int, pydantic.AfterValidator(lambda n: n * 100), pydantic.Field(le=999)], 10),
        (Annotated[int | str, pydantic.Field(gt=0)], "auto"),
    ],
    ids=["before", "after", "union"],
)
def test_the_check_of_constraints_refuses_no_valid_value(field, value):
    kind = dataclasses.make_dataclass("Limits", [("size", pydantic.PositiveInt), ("other", field)])
    assert read(encode_json(kind(1, value)), kind) == kind(1, value)


@pytest.mark.parametrize(
    ("make", "pattern"),
    [(msgspec.defstruct, "a"), (dataclasses.make_dataclass, "(?=a)")],
    ids=["Struct", "lookahead"],
)
def test_a_type_with_a_constraint_that_pydantic_cannot_build_can_still_be_read(
    make: Any, pattern: str
) -> None:
    kind = make("User", [("name", Annotated[str, pydantic.Field(pattern=pattern)])])
    assert read(b'{"name": "ann"}', kind) == kind("ann")


# `typing` accepts `extra_items` since Python 3.15.
TYPED_DICTS = [one.TypedDict for one in (typing, typing_extensions) if hasattr(one, "NoExtraItems")]


@pytest.mark.parametrize("base", TYPED_DICTS)
def test_a_typeddict_keeps_the_extra_items_that_it_declares_or_inherits(base: Any) -> None:
    class Limits(base, extra_items=int):
        default: int

    class Inheriting(Limits):
        pass

    for kind in (Limits, Inheriting):
        assert read(b'[{"default": 1, "acme": 2}]', list[kind]) == [{"default": 1, "acme": 2}]


@pytest.mark.parametrize("base", TYPED_DICTS)
def test_extra_items_do_not_change_how_other_fields_are_read(base):
    class Limits(base, extra_items=int):
        default: Annotated[int, msgspec.Meta(gt=0)]

    for text in (b'{"default": "5"}', b'{"default": -1}', b'{"default": 1, "acme": "many"}'):
        with pytest.raises(ValueError):
            read(text, Limits)
    for make in (dataclasses.make_dataclass, msgspec.defstruct):
        with pytest.raises(TypeError, match="mixes extra_items"):
            read(b'{"limits": {"default": 1}}', make("Tenant", [("limits", Limits)]))
        with pytest.raises(TypeError, match="mixes extra_items"):
            read(b"{}", base("Tenants", {}, extra_items=list[make("Tenant", [])]))


@pytest.mark.parametrize("base", TYPED_DICTS)
def test_only_a_typeddict_with_extra_items_needs_pydantic(
    base: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Plain(base):
        default: int

    class Limits(Plain, extra_items=int):
        pass

    monkeypatch.setattr("metastore.base.values.find_spec", lambda _: None)
    assert read(b'{"default": 1, "acme": 2}', Plain) == {"default": 1}
    with pytest.raises(TypeError, match="install pydantic"):
        read(b'{"default": 1}', Limits)


@pytest.mark.parametrize(
    ("kind", "error", "text"),
    [
        (int, ValueError, r"got `array`$"),
        (list[int], ValueError, r"got `str` - at `\$\[0\]`$"),
        ("name", TypeError, "the type name is not supported"),
    ],
)
def test_an_error_describes_only_the_type_and_the_value_of_the_caller(kind, error, text):
    with pytest.raises(error, match=text):
        read(b'["a"]', kind)
