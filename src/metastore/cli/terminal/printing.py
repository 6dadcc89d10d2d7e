"""How commands print keys, events, tables and progress, and the options that they share.

With the option -o, a command prints one document, or one item after another. JSON items are one
line each, and YAML items are the elements of one list. Bytes have the format of json_lines.py.
Commands that run until Ctrl-C flush every line. They do not support YAML, because a YAML parser
returns a list only after its end.
"""

import json
import os
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any

import click

from metastore.base.user_text import printable, shortened
from metastore.cli.streams import echo, write_line, write_line_now
from metastore.cli.terminal.json_lines import encode_field, encode_fields, pair_fields
from metastore.client.arguments import prefix_range
from metastore.client.results import (
    BatchResult,
    DeleteResult,
    KeyValue,
    PutResult,
    RangeResult,
)
from metastore.client.watch import Event
from metastore.transport.encryption.tokens import without_secrets

if TYPE_CHECKING:
    from rich.progress import Progress
    from rich.table import Table

TABLE, JSON, YAML = "table", "json", "yaml"
YAML_MISSING = "-o yaml requires PyYAML; run `pip install PyYAML`, or use -o json"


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


output_option = _option((TABLE, JSON, YAML), "Output format: a human-readable table, json or yaml.")
stream_option = _option(
    (TABLE, JSON), "Output format: a human-readable table, or json with one object per line."
)


def write_document(document: Any, output: str, *, is_error: bool = False) -> None:
    """Prints a whole result as JSON or YAML. Bytes become text. With `is_error`, prints to the
    standard error, for a command that writes its data to the standard output."""
    text = json.dumps(document, indent=2, default=_json_text)
    if output == YAML:
        # YAML has no types for enums and bytes, so that both formats contain the values of JSON.
        text = _to_yaml(json.loads(text))
    echo(text, err=is_error)


def write_result(output: str, document: Any, lines: Iterable[bytes]) -> None:
    """Prints the document as JSON or YAML, or else the human-readable lines."""
    if output == TABLE:
        for line in lines:
            write_line(line)
    else:
        write_document(document, output)


def write_item(fields: Mapping[str, Any], output: str = JSON) -> None:
    """Prints one of several results at once."""
    write_line_now(item_text(fields, output))


def item_text(fields: Mapping[str, Any], output: str) -> bytes:
    """Returns a line of JSON, or an element of a YAML list."""
    return encode_fields(fields) if output == JSON else _to_yaml([dict(fields)]).encode()


def _to_yaml(value: Any) -> str:
    import yaml

    text: str = yaml.safe_dump(value, sort_keys=False, allow_unicode=True)
    return text.removesuffix("\n")


def _json_text(value: object) -> str:
    return value.decode(errors="backslashreplace") if isinstance(value, bytes) else str(value)


PIPE_WIDTH = 160
UNCUT_WIDTH = 1500  # a table width so large that addresses are never truncated

prefix_option = click.option(
    "--prefix", "is_prefix", is_flag=True, help="Select all keys that start with KEY."
)
range_end_option = click.option(
    "--range-end", metavar="END", help="Select all keys from KEY up to, but not including, END."
)


def number_option(*names: str, metavar: str, help: str) -> Callable[[Any], Any]:
    """Declares an option for a revision, an index or a count. Its default is 0."""
    return click.option(*names, type=click.IntRange(min=0), default=0, metavar=metavar, help=help)


def lease_id(text: str) -> int:
    """Converts text to a lease id. Raises click.BadParameter if it is invalid."""
    try:
        number = int(text, 16)
    except ValueError:
        number = -1
    if not 0 <= number < 1 << 63:
        raise click.BadParameter(
            f"{shortened(without_secrets(text))!r} is not a lease ID; IDs are hexadecimal, as "
            "printed by `lease grant`"
        )
    return number


def range_of(
    ctx: click.Context, key: str, is_prefix: bool, range_end: str | None = None
) -> tuple[bytes, bytes]:
    """Returns (key, range_end) for the options. `range_end` is b"" for a single key. Raises
    click.UsageError if both options are given."""
    if is_prefix and range_end is not None:
        raise click.UsageError("--prefix and --range-end are mutually exclusive", ctx)
    start = os.fsencode(key)
    return prefix_range(start) if is_prefix else (start, os.fsencode(range_end or ""))


def pair_line(item: KeyValue) -> bytes:
    return item.key + b"\t" + item.value


def item_fields(item: KeyValue, *, keys_only: bool = False) -> dict[str, int | str]:
    """Returns the key as fields for JSON and YAML."""
    return pair_fields(item.key, None if keys_only else item.value) | {
        "version": item.version,
        "create_revision": item.create_revision,
        "mod_revision": item.mod_revision,
        "lease": f"{item.lease:x}",
    }


def result_fields(result: BatchResult) -> dict[str, Any]:
    """Returns the result of a put, a delete or a range as fields for JSON and YAML."""
    if not isinstance(result, PutResult | DeleteResult | RangeResult):
        return {}
    fields: dict[str, Any] = {"revision": result.revision}
    if isinstance(result, PutResult) and result.previous is not None:
        fields["previous"] = item_fields(result.previous)
    elif isinstance(result, DeleteResult):
        fields["deleted"] = result.deleted
        if result.previous:
            fields["previous"] = [item_fields(item) for item in result.previous]
    elif isinstance(result, RangeResult):
        fields["items"] = [item_fields(item) for item in result.items]
    return fields


def result_lines(result: BatchResult) -> Iterator[bytes]:
    """Yields the result of a put, a delete or a range as human-readable lines."""
    if isinstance(result, PutResult):
        yield b"revision %d" % result.revision
        if result.previous is not None:
            yield pair_line(result.previous)
    elif isinstance(result, DeleteResult):
        yield b"deleted %d" % result.deleted
        yield from map(pair_line, result.previous)
    elif isinstance(result, RangeResult):
        yield from map(pair_line, result.items)


def held_line(key: bytes, fencing_token: int, output: str) -> bytes:
    """Returns the line that tells other processes that a lock or leadership is held."""
    if output == JSON:
        return encode_fields(encode_field("key", key) | {"fencing_token": fencing_token})
    return key + b"\t%d" % fencing_token


def event_line(event: Event) -> bytes:
    """Returns the kind of the event, the key, the value, and the previous value if there is one,
    separated by tabs."""
    parts = [event.kind.encode(), event.item.key]
    if event.kind == "put":
        parts.append(event.item.value)
    if event.previous is not None:
        parts.append(event.previous.value)
    return b"\t".join(parts)


def event_fields(event: Event) -> dict[str, Any]:
    """Returns the change as fields for JSON."""
    fields: dict[str, Any] = {"kind": event.kind, "revision": event.item.mod_revision}
    fields |= encode_field("key", event.item.key)
    if event.kind == "put":
        fields |= encode_field("value", event.item.value)
        fields |= {"version": event.item.version, "lease": f"{event.item.lease:x}"}
    if event.previous is not None:
        fields |= encode_field("previous_value", event.previous.value)
    return fields


class ProgressBar:
    """Shows the progress of a command. Without a terminal, `progress` is None."""

    def __init__(self, progress: Progress | None) -> None:
        self._progress = progress

    def __call__(self, description: str, done: int, total: int) -> None:
        """Shows the finished and the total amount of work. The total is 0 if it is unknown."""
        if self._progress is not None:
            (task,) = self._progress.task_ids
            self._progress.update(
                task, description=description, completed=done, total=total or None
            )

    @contextmanager
    def hidden(self) -> Iterator[None]:
        """Removes the bar during the block, because it would overwrite a prompt."""
        if self._progress is not None:
            self._progress.stop()
        yield
        if self._progress is not None:
            self._progress.start()


@contextmanager
def progress_bar() -> Iterator[ProgressBar]:
    if not sys.stderr.isatty():
        yield ProgressBar(None)
        return
    from rich.console import Console
    from rich.progress import Progress

    # By default, rich would divert what a command prints for a file or a pipe to the terminal.
    console = Console(stderr=True)
    with Progress(console=console, transient=True, redirect_stdout=sys.stdout.isatty()) as progress:
        progress.add_task("", total=None)
        yield ProgressBar(progress)


def make_table(
    columns: Sequence[str],
    rows: Iterable[Sequence[object]],
    *,
    numbers: Sequence[str] = (),
    wraps: bool = False,
) -> Table:
    """Returns a table of plain text. The columns in `numbers` are aligned to the right."""
    from rich.table import Table
    from rich.text import Text

    table = Table(box=None, pad_edge=False)
    for name in columns:
        table.add_column(
            name,
            justify="right" if name in numbers else "left",
            overflow="fold" if wraps else "ellipsis",
            no_wrap=not wraps,
        )
    for row in rows:
        table.add_row(*(Text("\n".join(map(printable, str(cell).split("\n")))) for cell in row))
    return table


def table_text(table: Table, width: int | None = None) -> str:
    """Returns the lines of a table. Without `width`, it is as wide as the terminal. If the output
    is not a terminal, it is wide enough for complete addresses."""
    from rich.console import Console

    if width is None and not sys.stdout.isatty():
        width = PIPE_WIDTH
    # With TERM=dumb, rich ignores a width without a height, and cuts the table to 80 columns.
    console = Console(width=width, height=None if width is None else 1)
    # rich does not print the table itself, because it exits with 1 if the reader has gone.
    with console.capture() as captured:
        console.print(table)
    return captured.get().removesuffix("\n")
