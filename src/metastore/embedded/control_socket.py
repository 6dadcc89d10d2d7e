"""The socket of a folder, and its control connections.

The first byte of a connection says whether it carries control messages or requests
(transport/local_socket.py), and comes with proof of write access (`system.connect_to_file`).
"""

import os
import socket
from collections.abc import Iterable
from contextlib import ExitStack, suppress
from pathlib import Path

from metastore.base.system import NO_SIGPIPE, connect_to_file, remove_acl
from metastore.embedded.files import SOCKET
from metastore.embedded.messages import Failed, Message, decode_or_none, encode
from metastore.embedded.permissions import Access

CONTROL = b" "  # the first byte that a client sends on a control connection
MESSAGE_BYTES_MAX = 1 << 20


def listen(name: str, access: Access) -> socket.socket:
    """Returns a new socket in the working directory. Its mode follows from the umask, because chmod
    would follow a symbolic link. Raises OSError."""
    Path(name).unlink(missing_ok=True)
    with ExitStack() as undo:
        listener = undo.enter_context(socket.socket(socket.AF_UNIX))
        listener.bind(name)
        if not access.has_ids(os.lstat(name)):
            os.chown(name, access.owner, access.group, follow_symlinks=False)
        remove_acl(name)
        # Listen only after setting the permissions, so that no other group can connect.
        listener.listen(socket.SOMAXCONN)
        listener.setblocking(False)
        undo.pop_all()
    return listener


def has_one_name(path: Path) -> bool:
    """Returns False if a socket is missing or has a hard link. After `cp -al`, the socket of a copy
    leads to the node of the original, until that node has replaced its socket."""
    with suppress(FileNotFoundError, PermissionError):
        return path.lstat().st_nlink <= 1
    return False


def connect_or_none(folder: Path) -> socket.socket | None:
    """Returns a connection to the socket of the folder, or None if no node accepts it now. The
    socket of a killed node can have outdated permissions, and that of a paused one a full backlog.
    Raises OSError."""
    if not has_one_name(folder / SOCKET):
        return None
    connection = socket.socket(socket.AF_UNIX)
    try:
        connection.setblocking(False)
        connect_to_file(connection, folder / SOCKET, CONTROL)
    except BaseException as error:
        connection.close()
        absent = FileNotFoundError | ConnectionRefusedError | PermissionError | BlockingIOError
        if not isinstance(error, absent):
            raise
        return None
    connection.setblocking(True)
    return connection


def send(connection: socket.socket, message: Message) -> None:
    """Ignores a broken connection, because the reader of the connection detects that."""
    with suppress(OSError):
        connection.sendall(encode(message), NO_SIGPIPE)


def report(failure: Failed, listener: socket.socket, accepted: Iterable[socket.socket]) -> None:
    """Sends a failure on the accepted connections, and to all users waiting to be accepted."""
    # Accepts all of them first, or a user that tries again at once would get the old failure.
    waiting = []
    with suppress(OSError):
        listener.setblocking(False)
        while True:
            waiting.append(listener.accept()[0])
    for connection in (*waiting, *accepted):
        send(connection, failure)
    for connection in waiting:
        connection.close()


class Reader:
    """Splits the bytes of one connection into messages."""

    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection
        self._rest = b""

    def read_or_none(self) -> list[Message] | None:
        """Receives once, and returns the messages that are complete. Returns None at the end of the
        connection. Raises TimeoutError, and the errors of `decode_or_none`."""
        try:
            data = self._connection.recv(1 << 16)
        except ConnectionError:
            return None
        *lines, self._rest = (self._rest + data).split(b"\n")
        if len(self._rest) > MESSAGE_BYTES_MAX:
            raise ValueError("control message too long")
        return list(filter(None, map(decode_or_none, lines))) if data else None
