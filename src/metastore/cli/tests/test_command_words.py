"""The syntax of `metastore txn`: conditions, operations, and the errors for invalid input."""

import click
import pytest

from metastore import value, version
from metastore.cli.txn import parse_condition, parse_lines, parse_operation
from metastore.client import ops
from metastore.client.comparisons import create_revision, lease_of, mod_revision


def test_txn_conditions_of_every_kind_are_parsed() -> None:
    assert parse_condition("value a = 'two words'") == (value("a") == b"two words")
    assert parse_condition("value a == 1") == (value("a") == b"1")
    assert parse_condition("version a > 0") == (version("a") > 0)
    assert parse_condition("create a < 3") == (create_revision("a") < 3)
    assert parse_condition("mod a != 7") == (mod_revision("a") != 7)
    assert parse_condition("lease a = ff") == (lease_of("a") == 255)
    assert parse_condition("value \udcff = \udcfe") == (value(b"\xff") == b"\xfe")


def test_txn_operations_of_every_kind_are_parsed() -> None:
    assert parse_operation("put a 'b c'") == ops.put("a", "b c")
    assert parse_operation("put a b --lease 1f") == ops.put("a", "b", lease=31)
    assert parse_operation("get a") == ops.get("a")
    assert parse_operation("get a/ --prefix") == ops.range("a/", "a0")
    assert parse_operation("del a") == ops.delete("a")
    assert parse_operation("del a --prefix") == ops.delete(b"a", b"b")


def test_input_lines_are_parsed_as_one_transaction() -> None:
    found = parse_lines(
        "# a job begins\nif value a = 1\n\n  then put a 2\nthen del b\nelse get a\n"
    )
    assert found.conditions == [value("a") == b"1"]
    assert found.then == [ops.put("a", "2"), ops.delete("b")]
    assert found.otherwise == [ops.get("a")]


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("if value a", "line 1: 'value a' is not a condition"),
        ("if value a ~ b", "is not a condition"),
        ("if size a = 1", "is not a condition"),
        ("\nif version a = x", "line 2: 'x' is not a number"),
        ("if lease a = xyz", "'xyz' is not a lease ID"),
        ("else del '' --prefix", "line 1: an empty prefix deletes all keys"),
        ("then put a", "is not an operation"),
        ("then put a b --lease -1", "'-1' is not a lease ID"),
        ("then put a 'b", "cannot be split into words: No closing quotation"),
        ("when value a = 1", "line 1: expected if, then or else"),
    ],
)
def test_an_invalid_txn_line_is_refused_with_the_reason(text: str, words: str) -> None:
    with pytest.raises(click.UsageError) as caught:
        parse_lines(text)
    assert words in str(caught.value)
