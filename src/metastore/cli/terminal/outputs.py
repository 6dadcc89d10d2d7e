"""FILE arguments: which files can be read, and how output is written.

A regular file is written under a temporary name and renamed once it is complete. Standard output
("-"), FIFOs and devices are streams. Bytes written to a stream cannot be taken back, so a command
writes to a stream only once its output is complete.
"""

import os
import shutil
import stat
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, BinaryIO

import click

from metastore.base.atomic_files import NamelessFile, Target
from metastore.base.private_files import temporary_folder
from metastore.base.standard_streams import is_output_closed
from metastore.base.trusted_paths import open_path
from metastore.cli.options import TrustedPath
from metastore.cli.streams import echo

STANDARD_OUTPUT = Path("-")
_COPY_BYTES = 1 << 20
_NAMES_OF_OUTPUT = ("/dev/stdout", "/dev/fd/1")


class _OutputPath(TrustedPath):
    """Treats a redirected /dev/stdout like -, so that no report is appended to the data."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        is_output = value in _NAMES_OF_OUTPUT and not sys.stdout.isatty()
        return super().convert("-" if is_output else value, param, ctx)


output_argument = _OutputPath(dir_okay=False, path_type=Path, allow_dash=True)


class InputPath(TrustedPath):
    """An existing file, or a directory if `dir_okay` is set. FIFOs and devices are refused, because
    the commands read a file more than once. File permissions are not checked here, but when the
    file is read."""

    def __init__(self, *, dir_okay: bool = False) -> None:
        super().__init__(exists=True, dir_okay=dir_okay, readable=False, path_type=Path)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        path = Path(os.fsdecode(super().convert(value, param, ctx)))
        if not path.is_file() and not path.is_dir():
            self.fail(f"{path} is not a regular file; copy it to a regular file first", param, ctx)
        return path


@contextmanager
def stream_or_none(target: Path) -> Iterator[BinaryIO | None]:
    """Opens `target` if it is a stream. Yields None for a regular file and for a new file. Waits
    for the reader of a FIFO. Raises click.UsageError for a terminal and for a closed standard
    output. Raises OSError if the stream cannot be opened."""
    if target == STANDARD_OUTPUT:
        if is_output_closed():
            raise click.UsageError("standard output is closed")
        if sys.stdout.isatty():
            raise click.UsageError("standard output is a terminal; redirect it, or specify a FILE")
        yield sys.stdout.buffer
        sys.stdout.buffer.flush()
    elif _is_stream(target):
        with open(target, "wb", opener=lambda path, _: open_path(path, os.O_WRONLY)) as stream:
            yield stream
    else:
        yield None


@contextmanager
def output_file(target: Path) -> Iterator[Target]:
    """Yields the file to which the command must write. For a regular or new file, this is
    `target`. For a stream, this is a temporary file. Its content is copied to the stream if the
    block ends without an error. Raises the errors of stream_or_none."""
    with stream_or_none(target) as stream:
        if stream is None:
            yield target
            return
        with closing(NamelessFile(_writable_folder())) as staged:
            yield staged
            staged.file.seek(0)
            shutil.copyfileobj(staged.file, stream, _COPY_BYTES)


def _writable_folder() -> Path:
    """Returns a folder for temporary files. In a container with a read-only root, only the volume
    of the node is writable. Raises click.UsageError if there is no such folder."""
    folder = temporary_folder(Path(os.environ.get("METASTORE_DATA_DIR") or "."))
    if not os.access(folder, os.W_OK):
        raise click.UsageError("no writable directory for temporary files; set TMPDIR")
    return folder


def report(target: Path, text: str) -> None:
    """Prints a line about `target`. The line goes to the standard error if the data goes to the
    standard output."""
    is_output = target == STANDARD_OUTPUT
    echo(f"{'standard output' if is_output else target}: {text}", err=is_output)


def _is_stream(target: Path) -> bool:
    try:
        mode = target.stat().st_mode
    except FileNotFoundError:
        return False
    return not stat.S_ISREG(mode) and not stat.S_ISDIR(mode)
