"""The `--dir` option, which points commands at a `metastore.open` folder."""

import os
import shlex
from contextlib import suppress
from pathlib import Path

import click
from msgspec.structs import replace

from metastore.cli.options import global_options
from metastore.client.core.target import URL_VARIABLE
from metastore.client.errors import NodeStopped
from metastore.embedded import files, permissions

POLL_INTERVAL_S = 0.02


def use_folder(ctx: click.Context, folder: Path) -> None:
    """Makes the folder's files the defaults for commands that take such files."""
    data = {"data_dir": folder / files.DATA}
    # secret.py overrides this default if the node uses a different secret file.
    secret = {"file": folder / files.SECRET}
    ctx.default_map = {
        "recover": data,
        "inspect": {"path": folder / files.DATA},
        "restore": data | {"node_id": 1},
        "secret": {"rotate": secret, "finish": secret},
    }


def refuse_folder(ctx: click.Context, path: Path) -> None:
    """Raises click.UsageError if a folder of `metastore.open` was given as a data directory."""
    if os.path.exists(path / files.LAST_START):
        command = f"metastore --dir {shlex.quote(str(path))} {ctx.info_name} …"
        ctx.fail(f"{path} is a metastore.open folder, not a data directory; run `{command}`")


def folder_hint(ctx: click.Context) -> str:
    """Returns a hint to append to the error of a command that found no node, or "".

    Without --dir, the hint names the `metastore.open` folders in the current directory. With
    --dir, it says that the folder's node is stopped, or why it is failing.
    """
    options = global_options(ctx)
    if options.reached is not None and not options.reached.is_running:
        return (
            f"; the node for {options.folder} is stopped, and commands do not start cluster "
            "members: start an application that opens the folder"
        )
    if options.reached is not None and (failure := options.reached.failure()):
        return f"; {failure}"
    is_named = options.endpoints or options.cluster or options.folder or os.getenv(URL_VARIABLE)
    found: list[str] = []
    with suppress(OSError):
        paths = () if is_named else (Path(), *sorted(Path().iterdir()))
        found = [str(path) for path in paths if os.path.exists(path / files.LAST_START)]
    if len(found) == 1:
        command = f"metastore --dir {shlex.quote(found[0])} …"
        return f"; for the store in the folder {found[0]}, run `{command}`"
    text = f"; for a store in one of the folders {', '.join(found)}, run `metastore --dir FOLDER …`"
    return text if found else ""


def last_start(folder: Path) -> files.LastStart:
    """Returns the folder's last start. Raises NodeStopped if the folder cannot be read."""
    try:
        return files.read_last_start(folder)
    except (OSError, ValueError) as error:
        advice = (
            "; run the command as a user who can write to it"
            if isinstance(error, PermissionError)
            else ""
        )
        raise NodeStopped(f"cannot use the folder {folder}: {error}{advice}") from None


def remember(folder: Path, **settings: str) -> None:
    """Adds settings for the next start of the folder's node."""
    last = last_start(folder)
    files.write_last_start(folder, replace(last, settings=last.settings | settings))
    files.correct_modes(folder)


def existing_folder(ctx: click.Context) -> Path:
    """Returns the folder of --dir. Raises click.UsageError if it has no store."""
    folder = global_options(ctx).folder
    if folder is None:
        ctx.fail(f"specify the folder: metastore --dir FOLDER {ctx.info_name}")
    if not os.path.exists(folder / files.DATA):
        text = (
            f"there is no store in {folder}; an application creates one by calling metastore.open"
        )
        raise click.UsageError(text, ctx)
    return folder


def check_access(folder: Path, *, writes: bool = False) -> None:
    """Raises NodeStopped if this user may not use the folder. With `writes`, the command itself
    will write into it."""
    try:
        permissions.check_user(folder)
        if writes:
            permissions.check_entries(folder, files.STORED)
    except permissions.UnsafeFolder as error:
        raise NodeStopped(f"the folder {folder} {error}") from None
