"""The option -o of all commands: the format in which a command prints its data.

Some commands print one document, and others print one item after another. JSON items are one line
each. YAML items are the elements of one list. Commands that run until Ctrl-C have no YAML, because
a YAML parser returns a list only after its end.
"""

import json
from collections.abc import Callable, Mapping, Sequence
from importlib.util import find_spec
from typing import Any

import click

from metastore.cli.terminal.json_lines import encode_fields

TABLE, JSON, YAML = "table", "json", "yaml"
YAML_MISSING = "yaml needs the package PyYAML: run pip install PyYAML, or use -o json"


def _check_installed(_: click.Context, __: click.Parameter, value: str) -> str:
    if value == YAML and find_spec("yaml") is None:
        raise click.BadParameter(YAML_MISSING)
    return value


def _option(formats: Sequence[str], text: str) -> Callable[[Any], Any]:
    return click.option(
        "-o",
        "--output",
        type=click.Choice(formats),
        default=TABLE,
        show_default=True,
        callback=_check_installed,
        help=text,
    )


output_option = _option(
    (TABLE, JSON, YAML), "Format of the output: table for people, json or yaml for programs."
)
stream_option = _option(
    (TABLE, JSON), "Format of the output: table for people, or json with one object per line."
)


def write_document(document: Any, output: str, *, is_error: bool = False) -> None:
    """Prints a whole result as JSON or YAML. Bytes become text. With `is_error`, prints to the
    standard error, for a command that writes its data to the standard output."""
    text = json.dumps(document, indent=2, default=_printable)
    if output == YAML:
        # YAML has no types for enums and bytes, so that both formats contain the values of JSON.
        text = _to_yaml(json.loads(text))
    click.echo(text, err=is_error)


def write_item(fields: Mapping[str, Any], output: str) -> None:
    """Prints one of several results: a line of JSON, or an element of a YAML list."""
    click.echo(encode_fields(fields) if output == JSON else _to_yaml([dict(fields)]))


def write_item_now(fields: Mapping[str, Any]) -> None:
    """Prints one line of JSON at once, for a command that runs until Ctrl-C."""
    click.echo(encode_fields(fields))  # this function flushes the output


def _to_yaml(value: Any) -> str:
    import yaml

    text: str = yaml.safe_dump(value, sort_keys=False, allow_unicode=True)
    return text.removesuffix("\n")


def _printable(value: object) -> str:
    return value.decode(errors="backslashreplace") if isinstance(value, bytes) else str(value)
