"""The option `--dir`, with which commands work on a folder of `metastore.open`, and `stop`."""

import os
import shlex
import shutil
import socket
import time
from contextlib import suppress
from importlib import import_module
from pathlib import Path

import click

from metastore.base import file_locks
from metastore.base.atomic_files import UNFINISHED
from metastore.base.private_files import DIRECTORY_MODE, opener
from metastore.cli.exit_codes import fail, warn
from metastore.cli.options import global_options
from metastore.client.errors import NodeStopped
from metastore.client.target import URL_VARIABLE
from metastore.embedded import files, permissions

STOP_S_MAX = 60.0
POLL_INTERVAL_S = 0.02
_RUN_NODES = ("local", "serve", "gateway", "etcd")
# What the commands import late. The owner of a folder may be unable to read root's installation.
_LATE_IMPORTS = (
    "encodings.idna",
    "click._termui_impl",
    "metastore.node.offline.etcd.adoption",
    "metastore.engines.rocksdb.rocksdict_binding",
    "metastore.engines.rocksdb.rocksdb_module_binding",
)


def use_folder(ctx: click.Context, folder: Path) -> None:
    """Makes the files of the folder the default of the commands that take such files."""
    if (name := ctx.invoked_subcommand) in _RUN_NODES:
        ctx.fail(f"`{name}` does not work on a folder of metastore.open; leave --dir out")
    data = {"data_dir": folder / files.DATA}
    secret = {"file": folder / files.SECRET}  # unless the node has another one; see secret.py
    ctx.default_map = {
        "recover": data,
        "inspect": {"path": folder / files.DATA},
        "restore": data | {"node_id": 1},
        "secret": {"rotate": secret, "finish": secret},
    }


def enter_folder(ctx: click.Context, path: Path) -> Path:
    """Makes root work inside the folder of --dir, and as its owner, until the command ends. Returns
    the name that `path` has from now on. Does nothing for other users, or without --dir.

    The owner can replace any file of the folder by a link at any time, so no check could protect
    root. Relative paths keep working if the owner cannot reach the folder, or replaces it."""
    folder = global_options(ctx).folder
    if folder is None or os.geteuid() != 0:
        return path
    path, former = path.absolute(), os.open(".", os.O_RDONLY)
    ctx.call_on_close(lambda: os.close(former))
    ctx.call_on_close(lambda: os.fchdir(former))
    if folder.stat().st_uid != 0:
        for name in _LATE_IMPORTS:
            with suppress(ImportError):  # an extra is not installed
                import_module(name)
    os.chdir(folder)
    if user := permissions.node_user(Path()):
        groups, group = os.getgroups(), os.getegid()
        ctx.call_on_close(lambda: os.setgroups(groups))
        ctx.call_on_close(lambda: os.setegid(group))
        ctx.call_on_close(lambda: os.seteuid(0))
        os.setgroups(user["extra_groups"])
        os.setegid(user["group"])
        os.seteuid(user["user"])
    return moved(path, folder, Path())


def moved(path: Path, folder: Path, inside: Path) -> Path:
    """Returns the name of an absolute path after `folder` has got the name `inside`."""
    return inside / path.relative_to(folder) if path.is_relative_to(folder) else path


def enter_with_backup(ctx: click.Context, folder: Path, backup: Path) -> tuple[Path, Path]:
    """Creates the folder if necessary, and calls `enter_folder`. Returns the names of the folder
    and of the backup, which is a temporary copy if only root can read the original."""
    folder.mkdir(DIRECTORY_MODE, parents=True, exist_ok=True)
    backup = backup.absolute()
    with backup.open("rb") as original:
        folder = enter_folder(ctx, folder)
        check_access(folder, writes=True)
        if os.access(backup, os.R_OK, effective_ids=True):
            return folder, backup
        # The name begins with a dot, so that `open` accepts the folder if this process is killed.
        copy = folder / f".{backup.name}{UNFINISHED}"
        ctx.call_on_close(lambda: copy.unlink(missing_ok=True))
        with open(copy, "wb", opener=opener) as file:
            shutil.copyfileobj(original, file)
    return folder, copy


def refuse_folder(ctx: click.Context, path: Path) -> None:
    """Raises click.UsageError if a folder of `metastore.open` was given as a data directory."""
    if os.path.exists(path / files.LAST_START):
        command = f"metastore --dir {shlex.quote(str(path))} {ctx.info_name} …"
        ctx.fail(f"{path} is a folder of metastore.open, not a data directory; run `{command}`")


def folder_hint(ctx: click.Context) -> str:
    """Returns an addition to the error of a command that has found no node at the default address,
    if the current directory has a folder of `metastore.open`. With --dir, the addition says that
    the folder's node is stopped. Otherwise returns ""."""
    options = global_options(ctx)
    if options.reached is not None and not options.reached.is_running:
        return (
            f"; the node of {options.folder} is stopped, and commands do not start a member of a "
            "cluster: start a program that opens the folder"
        )
    is_named = options.endpoints or options.cluster or options.folder or os.getenv(URL_VARIABLE)
    with suppress(OSError):
        for path in () if is_named else (Path(), *sorted(Path().iterdir())):
            if os.path.exists(path / files.LAST_START):
                command = f"metastore --dir {shlex.quote(str(path))} …"
                return f"; for the store in the folder {path}, run `{command}`"
    return ""


def last_start(folder: Path) -> files.LastStart:
    """Raises NodeStopped if the folder cannot be read."""
    try:
        return files.read_last_start(folder)
    except (OSError, ValueError) as error:
        advice = (
            "; run the command as a user who can write it"
            if isinstance(error, PermissionError)
            else ""
        )
        raise NodeStopped(f"cannot use the folder {folder}: {error}{advice}") from None


def remember(folder: Path, **settings: str) -> None:
    """Adds settings for the next start of the folder's node."""
    last = last_start(folder)
    files.write_last_start(folder, last._replace(settings=last.settings | settings))
    files.correct_modes(folder)


def existing_folder(ctx: click.Context) -> Path:
    """Returns the folder of --dir. Raises click.UsageError if it has no store."""
    folder = global_options(ctx).folder
    if folder is None:
        ctx.fail(f"name the folder: metastore --dir FOLDER {ctx.info_name}")
    if not os.path.exists(folder / files.DATA):
        text = f"there is no store in {folder}; a program creates it with metastore.open"
        raise click.UsageError(text, ctx)
    return folder


@click.command()
@click.pass_context
def stop(ctx: click.Context) -> None:
    """Stop the node of a folder, and wait until it has ended.

    \b
    metastore --dir data stop

    A node without other members stops anyway, some seconds after its last user. A member of a
    cluster runs until this command. Stop the programs that have opened the folder first, because
    they start the node again.
    """
    folder = existing_folder(ctx)
    users = stop_node(folder)
    if users is None:
        _remove_sockets(ctx, folder)
        click.echo(f"the node of {folder} does not run")
    elif users:
        listed = ", ".join(str(one or "one in another container") for one in users)
        text = f"the node has stopped, but the processes that use {folder} start it again: {listed}"
        fail(text)
    else:
        click.echo(f"the node of {folder} has stopped")


def _remove_sockets(ctx: click.Context, folder: Path) -> None:
    """Removes the sockets of a killed node, which many tools cannot copy. Raises NodeStopped if a
    node runs, but does not accept this user."""
    check_access(folder)
    lock = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        if not file_locks.try_lock(lock):
            raise NodeStopped(f"another process has locked {folder}, but no node answers there")
        inside = enter_folder(ctx, folder)
        for name in (files.SOCKET, files.STATUS):
            (inside / name).unlink(missing_ok=True)
    finally:
        os.close(lock)


def check_access(folder: Path, *, writes: bool = False) -> None:
    """Raises NodeStopped if this user may not use the folder. With `writes`, the command itself
    will write into it."""
    try:
        permissions.check_user(folder)
        if writes:
            permissions.check_entries(folder, files.STORED)
    except permissions.UnsafeFolder as error:
        raise NodeStopped(f"the folder {folder} {error}") from None


def keep_stopped(ctx: click.Context, folder: Path) -> Path:
    """Stops the node. Until the command ends, the programs that use the folder cannot start it.
    The files that the command creates then get the permissions of the folder. Returns the name of
    the folder after `enter_folder`."""
    check_access(folder, writes=True)
    lock = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    ctx.call_on_close(lambda: os.close(lock))
    while not file_locks.try_lock(lock):
        if stop_node(folder) is None:
            time.sleep(POLL_INTERVAL_S)
        else:
            warn("the node was stopped; the programs that use the folder start it again later")
    inside = enter_folder(ctx, folder)
    files.prepare_files(inside)
    ctx.call_on_close(lambda: files.correct_modes(inside))
    return inside


def stop_node(folder: Path) -> list[int] | None:
    """Returns the process ids of the users when the node has ended, or None if no node runs."""
    users = None
    # A node that is replaced at this moment ends the link without an answer.
    while users is None and (link := files.connect_or_none(folder)) is not None:
        with link:
            users = _ask_to_stop(folder, link)
    return users


def _ask_to_stop(folder: Path, link: socket.socket) -> list[int] | None:
    users, reader = None, files.Reader(link)
    link.settimeout(STOP_S_MAX)
    files.send(link, "stop")
    try:
        while (messages := reader.read_or_none()) is not None:
            users = next((one["users"] for one in messages if "users" in one), users)
    except TimeoutError:
        text = f"the node has not stopped within {STOP_S_MAX:g} s; see {folder / files.LOG}"
        raise NodeStopped(text) from None
    return users
