"""The `--dir` option, which points commands at a `metastore.open` folder, and `stop`."""

import os
import shlex
import shutil
import socket
import time
from contextlib import closing, suppress
from importlib import import_module
from pathlib import Path

import click
from msgspec.structs import replace

from metastore.base import file_locks, system, trusted_paths
from metastore.base.atomic_files import NamelessFile
from metastore.base.private_files import DIRECTORY_MODE
from metastore.cli.exit_codes import fail, warn
from metastore.cli.options import global_options
from metastore.client.errors import NodeStopped
from metastore.client.target import URL_VARIABLE
from metastore.embedded import control_socket, files, messages, permissions, progress
from metastore.embedded.spawning import LAUNCHER

STOP_S_MAX = 60.0
POLL_INTERVAL_S = 0.02
_RUN_NODES = ("local", "serve", "gateway", "etcd")
# What the commands import late. The owner of a folder may be unable to read root's installation.
_LATE_IMPORTS = (
    "encodings.idna",
    "click._termui_impl",
    "metastore.offline.etcd.importing",
    "metastore.engines.rocksdb.rocksdict_binding",
    "metastore.engines.rocksdb.rocksdb_module_binding",
)


def use_folder(ctx: click.Context, folder: Path) -> None:
    """Makes the folder's files the defaults for commands that take such files."""
    if (name := ctx.invoked_subcommand) in _RUN_NODES:
        ctx.fail(f"`{name}` does not work on a metastore.open folder; omit --dir")
    data = {"data_dir": folder / files.DATA}
    # secret.py overrides this default if the node uses a different secret file.
    secret = {"file": folder / files.SECRET}
    ctx.default_map = {
        "recover": data,
        "inspect": {"path": folder / files.DATA},
        "restore": data | {"node_id": 1},
        "secret": {"rotate": secret, "finish": secret},
    }


def enter_folder(ctx: click.Context, path: Path) -> Path:
    """Makes root work inside the --dir folder, as its owner, until the command finishes.

    Returns the new name of `path`. Does nothing for other users, or without --dir.
    """
    folder = global_options(ctx).folder
    if folder is None or os.geteuid() != 0:
        return path
    path = path.absolute()
    _change_directory(ctx, folder)
    _become_owner(ctx)
    return moved(path, folder, Path())


def enter_data_directory(ctx: click.Context, data_dir: Path) -> Path:
    """Does the same as `enter_folder` for a data directory that another user can change, and
    returns its new name."""
    if not _is_exposed(data_dir):
        return data_dir
    data_dir = data_dir.absolute()
    _change_directory(ctx, data_dir)
    _become_owner(ctx)
    # A directory that is a mount point contains lost+found, which belongs to root.
    names = set(os.listdir()) - {"lost+found"}
    if not all(os.access(name, os.W_OK, effective_ids=True) for name in names):
        user, shown = os.geteuid(), shlex.quote(str(data_dir))
        ctx.fail(
            f"root acts as the owner of {data_dir}, but user {user} cannot write the files in it; "
            f"run `chown -R {user} {shown}`, or `chown root {shown}` if the node runs as root"
        )
    return _name_of_working_directory(data_dir)


def enter_with_backup(ctx: click.Context, directory: Path, backup: Path) -> tuple[Path, Path]:
    """Creates and enters the --dir folder or, without --dir, the data directory. Returns the names
    of the directory and of the backup, which is a temporary copy if only root can read the
    original."""
    if global_options(ctx).folder is not None or _is_exposed(directory):
        trusted_paths.make_directories(directory, DIRECTORY_MODE)
    if not _is_exposed(directory):
        return directory, backup
    directory, backup = directory.absolute(), backup.absolute()
    with trusted_paths.open_to_read(backup) as original:
        _change_directory(ctx, directory)
        # The copy has no name, so the owner of the directory cannot read a file that is refused.
        copy = ctx.with_resource(closing(NamelessFile(Path()))).file
        os.fchmod(copy.fileno(), 0o444)
        _become_owner(ctx)
        if not os.access(backup, os.R_OK, effective_ids=True):
            shutil.copyfileobj(original, copy)
            copy.flush()
            backup = Path(f"/dev/fd/{copy.fileno()}")
    return _name_of_working_directory(directory), backup


def _name_of_working_directory(path: Path) -> Path:
    """Returns the full path, which is clearer in messages, unless root would be the one to follow
    it or the owner cannot reach it."""
    with suppress(OSError):
        if os.geteuid() != 0 and path.samefile("."):
            return path
    return Path()


def _is_exposed(directory: Path) -> bool:
    """Returns whether this process is root, and another user could put links into its way."""
    return os.geteuid() == 0 and not trusted_paths.is_controlled_by_root(directory)


def _change_directory(ctx: click.Context, directory: Path) -> None:
    """Relative paths keep working if the owner cannot reach the directory, or replaces it."""
    former = os.open(".", system.SEARCH_DIRECTORY)
    ctx.call_on_close(lambda: os.close(former))
    ctx.call_on_close(lambda: os.fchdir(former))
    descriptor = trusted_paths.open_path(directory, system.SEARCH_DIRECTORY)
    try:
        if os.fstat(descriptor).st_uid != 0:
            for name in _LATE_IMPORTS:
                # The module may belong to an extra that is not installed.
                with suppress(ImportError):
                    import_module(name)
        os.fchdir(descriptor)
    finally:
        os.close(descriptor)


def _become_owner(ctx: click.Context) -> None:
    """Acts as the owner of the working directory. The owner can replace any file in it with a link
    at any time, and the engines open their files by name, so no check could protect root."""
    if not (user := permissions.node_user(Path())):
        return
    groups, group = os.getgroups(), os.getegid()
    ctx.call_on_close(lambda: os.setgroups(groups))
    ctx.call_on_close(lambda: os.setegid(group))
    ctx.call_on_close(lambda: os.seteuid(0))
    os.setgroups(user["extra_groups"])
    os.setegid(user["group"])
    os.seteuid(user["user"])


def moved(path: Path, folder: Path, inside: Path) -> Path:
    """Returns the new name of an absolute path, now that `folder` is known as `inside`."""
    return inside / path.relative_to(folder) if path.is_relative_to(folder) else path


def refuse_folder(ctx: click.Context, path: Path) -> None:
    """Raises click.UsageError if a folder of `metastore.open` was given as a data directory."""
    if os.path.exists(path / files.LAST_START):
        command = f"metastore --dir {shlex.quote(str(path))} {ctx.info_name} …"
        ctx.fail(f"{path} is a metastore.open folder, not a data directory; run `{command}`")


def folder_hint(ctx: click.Context) -> str:
    """Returns a hint to append to the error of a command that found no node, or "".

    Without --dir, the hint points to a `metastore.open` folder in the current directory. With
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
    with suppress(OSError):
        for path in () if is_named else (Path(), *sorted(Path().iterdir())):
            if os.path.exists(path / files.LAST_START):
                command = f"metastore --dir {shlex.quote(str(path))} …"
                return f"; for the store in the folder {path}, run `{command}`"
    return ""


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


def node_process_hint(folder: Path) -> str:
    """Returns a hint that names the process of a node that does not respond, or "".

    The peer of the socket would be the launcher, which has exited, so this reads the lock file."""
    import psutil

    # Imported late, because most commands do not need the node package.
    from metastore.node.storage.identity import LOCK_FILE

    try:
        process_id = int(files.read_end(folder / files.DATA / LOCK_FILE))
    except (OSError, ValueError):
        return ""
    with suppress(psutil.Error, OSError, ValueError, OverflowError):
        process = psutil.Process(process_id)
        if LAUNCHER in process.cmdline() and folder.samefile(process.cwd()):
            if process.status() == psutil.STATUS_STOPPED:
                return f". Its process {process_id} is stopped; run `kill -CONT {process_id}`"
            return f". Its process ID is {process_id}"
    return f". Its last known process ID is {process_id}, possibly in another container"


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


@click.command()
@click.pass_context
def stop(ctx: click.Context) -> None:
    """Stop a folder's node, and wait for it to exit.

    \b
    metastore --dir data stop

    A single-node store stops by itself a few seconds after the last process closes it, but a
    cluster member keeps running until you stop it. Stop the applications that use the folder first,
    or they will restart the node. A node that is loading its data finishes that first.
    """
    folder = existing_folder(ctx)
    users = stop_node(folder)
    if users is None:
        _remove_sockets(ctx, folder)
        click.echo(f"the node for {folder} is not running")
    elif users:
        listed = ", ".join(str(one or "a process in another container") for one in users)
        text = (
            f"the node has stopped, but these processes use {folder} and will restart it: {listed}"
        )
        fail(text)
    else:
        click.echo(f"the node for {folder} has stopped")


def _remove_sockets(ctx: click.Context, folder: Path) -> None:
    """Removes the sockets of a killed node, which many tools cannot copy. Raises NodeStopped if a
    node runs, but does not accept this user."""
    check_access(folder)
    lock = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        if not file_locks.try_lock(lock):
            raise NodeStopped(
                f"another process has locked {folder}, but no node is responding there"
            )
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
    """Stops the node, and keeps applications from restarting it until the command finishes.

    Files that the command creates then get the folder's permissions. Returns the folder's name
    after `enter_folder`.
    """
    check_access(folder, writes=True)
    lock = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    ctx.call_on_close(lambda: os.close(lock))
    while not file_locks.try_lock(lock):
        if stop_node(folder) is None:
            time.sleep(POLL_INTERVAL_S)
        else:
            warn(
                "the node was stopped; applications that use the folder will restart it afterwards"
            )
    inside = enter_folder(ctx, folder)
    files.prepare_files(inside)
    ctx.call_on_close(lambda: files.correct_modes(inside))
    return inside


def stop_node(folder: Path) -> list[int] | None:
    """Stops the node, and returns its users' process IDs, or None if no node is running."""
    users = None
    # A node that is replaced at this moment ends the connection without an answer.
    while users is None and (connection := control_socket.connect_or_none(folder)) is not None:
        with connection:
            users = _ask_to_stop(folder, connection)
    return users


def _ask_to_stop(folder: Path, connection: socket.socket) -> list[int] | None:
    users = None
    connection.settimeout(STOP_S_MAX)
    control_socket.send(connection, messages.Stop())
    try:
        for message in progress.Observer(folder, STOP_S_MAX, warn).messages_of(connection):
            if isinstance(message, messages.Stopping):
                users = message.users
    except messages.LaterRelease as error:
        raise NodeStopped(f"cannot use the folder {folder}: {error}") from None
    except TimeoutError:
        text = f"the node did not stop within {STOP_S_MAX:g} s; see {folder / files.LOG}"
        raise NodeStopped(text) from None
    return users
