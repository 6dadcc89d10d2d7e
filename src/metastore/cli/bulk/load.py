"""`metastore load` stores keys and values from a file of JSON lines.

Uses loader.py.
"""

import os
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import IO

import click

from metastore.cli.addresses import open_client
from metastore.cli.bulk.loader import PATIENCE_S, Batch, Loader, read_batches
from metastore.cli.terminal.json_lines import encode_line


@click.command()
@click.argument("file", type=click.File("rb"))
@click.option(
    "--acknowledged",
    type=click.File("ab"),
    metavar="FILE",
    help="Append each acknowledged key to FILE as a JSON line. With -, print the keys.",
)
@click.option(
    "--patience",
    "patience_s",
    type=click.FloatRange(min=0),
    default=PATIENCE_S,
    show_default=True,
    metavar="SECONDS",
    help="Give up if nothing could be stored for this time.",
)
@click.pass_context
def load(
    ctx: click.Context, file: IO[bytes], acknowledged: IO[bytes] | None, patience_s: float
) -> None:
    """Store the keys and values of FILE (- for the standard input).

    \b
    metastore load keys.jsonl
    metastore --cluster ./old dump | metastore --cluster ./new load -

    Each line is a JSON object:

    \b
    {"key": "a", "value": "1"}
    {"key_base64": "/w==", "value_base64": "AAE="}

    After an interruption, repeat the whole load. An invalid line stops the load. Lines before its
    batch are stored.
    """
    started_at = time.monotonic()
    with ExitStack() as stack:
        client = stack.enter_context(open_client(ctx))
        show = stack.enter_context(_progress(file))

        def on_stored(batch: Batch) -> None:
            if acknowledged is not None:
                acknowledged.writelines(encode_line(key, None) + b"\n" for key, _ in batch.pairs)
                acknowledged.flush()
            show(batch)

        loader = Loader(client, on_stored, patience_s=patience_s)
        try:
            loader.load(read_batches(file))
        finally:
            seconds = time.monotonic() - started_at
            stack.close()
            click.echo(_report(loader, seconds), err=True)


def _report(loader: Loader, seconds: float) -> str:
    rate = loader.keys_count / max(seconds, 0.001)
    repeated = f", {loader.repeated_count} requests repeated" if loader.repeated_count else ""
    return (
        f"loaded {loader.keys_count} keys in {loader.batches_count} requests, "
        f"{seconds:.2f} s, {rate:.0f} keys/s{repeated}"
    )


@contextmanager
def _progress(file: IO[bytes]) -> Iterator[Callable[[Batch], None]]:
    """Shows a progress bar if the standard error is a terminal. The progress is measured in bytes
    if the file has a size."""
    if not sys.stderr.isatty():
        yield lambda batch: None
        return
    from rich.console import Console
    from rich.progress import Progress

    with Progress(console=Console(stderr=True), transient=True) as progress:
        task = progress.add_task("loading", total=_size_bytes_or_none(file))

        def show(batch: Batch) -> None:
            progress.update(task, completed=batch.end_bytes, description=f"line {batch.last_line}")

        yield show


def _size_bytes_or_none(file: IO[bytes]) -> int | None:
    try:
        return os.fstat(file.fileno()).st_size or None
    except OSError:
        return None
