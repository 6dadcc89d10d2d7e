"""Stops a folder's node, for `metastore stop` and for commands that need it stopped."""

import os
import socket
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import click

from metastore.base import file_locks
from metastore.cli.exit_codes import fail, warn
from metastore.cli.folder import POLL_INTERVAL_S, check_access, existing_folder
from metastore.cli.privileges import Place, as_owner_of_folder
from metastore.cli.streams import echo
from metastore.client.errors import NodeStopped
from metastore.embedded import control_socket, files, messages, progress

STOP_S_MAX = 60.0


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
        _remove_sockets(folder)
        echo(f"the node for {folder} is not running")
    elif users:
        listed = ", ".join(str(one or "a process in another container") for one in users)
        text = (
            f"the node has stopped, but these processes use {folder} and will restart it: {listed}"
        )
        fail(text)
    else:
        echo(f"the node for {folder} has stopped")


def _remove_sockets(folder: Path) -> None:
    """Removes the sockets of a killed node, which many tools cannot copy. Raises NodeStopped if a
    node runs, but does not accept this user."""
    check_access(folder)
    lock = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        if not file_locks.try_lock(lock):
            raise NodeStopped(
                f"another process has locked {folder}, but no node is responding there"
            )
        with as_owner_of_folder(folder) as place:
            for name in (files.SOCKET, files.STATUS):
                (place.inside / name).unlink(missing_ok=True)
    finally:
        os.close(lock)


@contextmanager
def as_owner_of_stopped_folder(folder: Path) -> Iterator[Place]:
    """Stops the node, and enters `as_owner_of_folder`. Applications cannot restart the node until
    the block ends. Files that the block has created then get the folder's permissions."""
    check_access(folder, writes=True)
    with ExitStack() as stack:
        lock = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
        stack.callback(os.close, lock)
        _stop_until_locked(folder, lock)
        place = stack.enter_context(as_owner_of_folder(folder))
        files.prepare_files(place.inside)
        stack.callback(files.correct_modes, place.inside)
        yield place


def _stop_until_locked(folder: Path, lock: int) -> None:
    while not file_locks.try_lock(lock):
        if stop_node(folder) is None:
            time.sleep(POLL_INTERVAL_S)
        else:
            warn(
                "the node was stopped; applications that use the folder will restart it afterwards"
            )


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
