"""The standard streams. A terminal gets control characters escaped, because keys, values and names
come from other users. Pipes and files get the exact bytes."""

import sys

import click

from metastore.base.user_text import LAYOUT, without_controls
from metastore.transport.limits import REQUEST_BYTES_MAX


def echo(text: str = "", *, err: bool = False) -> None:
    """Prints a line at once, on the standard error if `err` is set."""
    is_terminal = (sys.stderr if err else sys.stdout).isatty()
    # Without `color`, click would remove escape sequences from the text for a pipe.
    click.echo(without_controls(text, LAYOUT) if is_terminal else text, err=err, color=True)  # noqa: TID251


def echo_table(text: str) -> None:
    """Prints the result of `table_text`, which has escaped cells and styles of its own."""
    click.echo(text)  # noqa: TID251


def write_bytes(data: bytes) -> None:
    if sys.stdout.isatty():
        data = without_controls(data.decode(errors="backslashreplace"), LAYOUT).encode()
    sys.stdout.buffer.write(data)


def write_line(line: bytes) -> None:
    write_bytes(line + b"\n")


def write_line_now(line: bytes) -> None:
    write_line(line)
    sys.stdout.buffer.flush()


def read_request() -> bytes:
    """Returns the standard input. Raises click.UsageError if no request can be that large."""
    data = sys.stdin.buffer.read(REQUEST_BYTES_MAX + 1)
    if len(data) > REQUEST_BYTES_MAX:
        raise click.UsageError(
            "the input is larger than 10 MiB, which no node accepts; check that it is the right "
            "file, or split it across several keys"
        )
    return data
