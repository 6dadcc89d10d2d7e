"""The files in a folder, and the control messages on its socket.

A connection carries either requests (transport/local_socket.py) or control messages. Its first byte
says which, and comes with proof of write access (`system.connect_to_file`). A control message is a
JSON object on one line, whose "kind" determines the other keys:

    launch    from a user to the process that it starts, in LAUNCH_VARIABLE (see attachment.py)
    attach    from a user: `start` (see Start)
    ready     from the node: its `address`, `secret_file` and `settings`; `missing_host` is the host
              of its advertised address, if the node's own network lacks that host; its `release`
              (see health/releases.py)
    outdated  from the node, instead of `ready`: the user must start a successor, because the user
              has a newer version or the missing host, or because `has_other_settings`; the
              node's `release`
    replace   from that successor: `start`
    handover  from the node, with the descriptors of the lock and the socket; it then stops
    leases    from a user: the `ids` of the leases to revoke when its process exits
    stop      from `metastore stop`
    stopping  from the node, after `stop`: the process IDs of the `users`
    failed    from the node: the name of an `error` in errors.py, and its `text`; `is_refused` if it
              must not be restarted; `own_settings` and `version` of the user that started it

No file, and no message on the socket, ever names an executable.

Processes of different releases share a folder. Each message therefore has a "protocol" version, and
each JSON file has a "format" version. Readers ignore unknown keys and unknown kinds of messages, so
a release raises a version only for a change that earlier releases must not ignore. A node answers
a message of a later protocol with `failed`, which tells the sender the protocol to use instead.
"""

import json
import os
import socket
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, NamedTuple, cast

from metastore.base.system import NO_SIGPIPE, connect_to_file, remove_acl
from metastore.embedded.permissions import (
    UNTRUSTED_FLAGS,
    Access,
    can_node_read,
    check_entries,
    take_over_files,
)
from metastore.transport.addresses import FOLDER_SOCKET, FOLDER_STATUS

CONTROL_PROTOCOL_VERSION = 1
FOLDER_FORMAT_VERSION = 1  # of LAST_START and REFUSAL, and of the layout of the folder

SOCKET, STATUS = FOLDER_SOCKET, FOLDER_STATUS
DATA = "node"  # the data directory
REFUSAL = "node/refused.json"  # in the data directory, so that it ends with the refused data
SECRET = "secret"  # only with a network address, and unless the settings name another file
LAST_START = "last-start.json"
LOG, OLD_LOG = "node.log", "node.log.1"
IGNORE = ".gitignore"
STORED = (DATA, LAST_START, LOG, OLD_LOG, IGNORE)  # all except the secret and the sockets
LAUNCH_VARIABLE = "_METASTORE_LAUNCH"  # from a user to the process that it starts
LAUNCHER = "metastore.embedded.launcher"
MESSAGE_BYTES_MAX = 1 << 20
CONTROL = b" "  # the first byte of a connection for control messages

Message = dict[str, Any]


class LaterRelease(ValueError):
    """A file or a message has a version that this release cannot read."""


class Start(NamedTuple):
    """Describes the node that a user wants.

    settings: values by their names in docs/operations/settings.md, in environment variable syntax.
        They override the last start's settings. An empty string restores the default.
    version: the user's version, or "" if the user accepts an older node.
    known: the settings of the user's previous node, in case the folder has lost them.
    host: the node's `missing_host` if this user's network has that host, otherwise "".
    """

    settings: dict[str, str]
    version: str
    known: dict[str, str]
    host: str = ""

    @classmethod
    def of(cls, message: Message) -> "Start":
        """Returns the `start` of a message. Raises ValueError, KeyError or TypeError."""
        fields = message["start"]
        start = cls(**{name: fields[name] for name in cls._fields if name in fields})
        if not (isinstance(start.version, str) and all(map(_are_settings, start.own_settings))):
            raise ValueError("malformed start message")
        return start

    @property
    def own_settings(self) -> list[dict[str, str]]:
        """Everything that determines the settings of a node started by this user."""
        return [self.settings, self.known]


def _are_settings(value: object) -> bool:
    return isinstance(value, dict) and all(isinstance(text, str) for text in value.values())


class LastStart(NamedTuple):
    """The last successful start.

    address, secret_file: "" if the node has none. A secret inside the folder is stored by name,
        because the folder may be renamed or mounted at several paths.
    others: the addresses of the other nodes named in the settings.
    former: the settings before the last change to `members` or `join`.
    forgotten: the settings that the cluster rejected.
    folder: the folder's path, as the node saw it.
    config: the contents of the `config` file, which other containers may not have.
    """

    settings: dict[str, str]
    address: str
    secret_file: str
    others: list[str]
    former: dict[str, str] | None = None
    forgotten: dict[str, str] | None = None
    folder: str = ""
    config: dict[str, Any] | None = None


def secret_in(folder: Path, secret_file: str) -> str:
    """Returns the path of the secret file that a node reported, or "". A folder's owner must not be
    able to make root use another cluster's secret."""
    with suppress(OSError):
        if secret_file and can_node_read(folder, folder / secret_file):
            return str(folder / secret_file)
    return ""


def read_end(path: Path) -> bytes:
    """Returns at most the last MESSAGE_BYTES_MAX bytes of a file of a folder. Raises OSError."""
    descriptor = os.open(path, os.O_RDONLY | UNTRUSTED_FLAGS)
    try:
        start = max(0, os.fstat(descriptor).st_size - MESSAGE_BYTES_MAX)
        return os.pread(descriptor, MESSAGE_BYTES_MAX, start)
    finally:
        os.close(descriptor)


def read_json(path: Path) -> dict[str, Any]:
    """Returns the fields of a file from `write_json`. Raises OSError, LaterRelease, or another
    ValueError if the file is corrupt."""
    match _json_or_none(read_end(path)):
        case {"format": int(version)} if version > FOLDER_FORMAT_VERSION:
            raise LaterRelease(
                f"{path.name} was written by a later release of MetaStore (format {version}, but "
                f"this release reads format {FOLDER_FORMAT_VERSION}); use that release to open "
                "the folder"
            )
        case {"format": version, **fields} if version == FOLDER_FORMAT_VERSION:
            return cast("dict[str, Any]", fields)
    raise _corrupt(path.name)


def write_json(folder: Path, name: str, fields: dict[str, Any]) -> None:
    """Replaces a file of the folder atomically. Raises OSError."""
    text = json.dumps({"format": FOLDER_FORMAT_VERSION, **fields}, indent=2)
    Access.of(folder).write(folder / name, text.encode())


def _json_or_none(data: bytes) -> object:
    with suppress(ValueError, RecursionError):
        return json.loads(data)
    return None


def _corrupt(name: str) -> ValueError:
    return ValueError(
        f"{name} is corrupt, but it contains none of the store's data; repair it, or rename it and "
        "specify all settings again"
    )


def read_last_start(folder: Path) -> LastStart:
    """Returns empty values before the first start. Raises the errors of `read_json`."""
    with suppress(FileNotFoundError):
        stored = read_json(folder / LAST_START)
        try:
            last = LastStart(**{name: stored[name] for name in LastStart._fields if name in stored})
            return last._replace(secret_file=secret_in(folder, last.secret_file))
        except (ValueError, TypeError):
            raise _corrupt(LAST_START) from None
    return LastStart({}, "", "", [])


def write_last_start(folder: Path, last: LastStart) -> None:
    """Records a successful start. Raises OSError."""
    if last.secret_file == str(folder / SECRET):
        last = last._replace(secret_file=SECRET)
    write_json(folder, LAST_START, last._asdict())


def prepare_files(folder: Path) -> None:
    """Makes the files safe to use for the process that has the lock of the folder. Raises
    UnsafeFolder or another OSError."""
    check_entries(folder, (*STORED, SECRET))
    take_over_files(folder, DATA)
    correct_modes(folder)


def correct_modes(folder: Path) -> None:
    """Sets the files' permissions to match the folder's. Raises OSError."""
    Access.of(folder).apply_to_all(folder, STORED)
    Access.of_secret(folder).apply_to_all(folder, [SECRET])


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
        listener.listen(socket.SOMAXCONN)  # only now, so that no other group can connect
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
    """Returns a link to the socket of the folder, or None if no node accepts it now. The socket of
    a killed node can have outdated permissions, and that of a paused one a full backlog. Raises
    OSError."""
    if not has_one_name(folder / SOCKET):
        return None
    link = socket.socket(socket.AF_UNIX)
    try:
        link.setblocking(False)
        connect_to_file(link, folder / SOCKET, CONTROL)
    except BaseException as error:
        link.close()
        absent = FileNotFoundError | ConnectionRefusedError | PermissionError | BlockingIOError
        if not isinstance(error, absent):
            raise
        return None
    link.setblocking(True)
    return link


def encode(kind: str, **fields: object) -> bytes:
    message = {"protocol": CONTROL_PROTOCOL_VERSION, "kind": kind, **fields}
    return json.dumps(message).encode() + b"\n"


def send(link: socket.socket, kind: str, **fields: object) -> None:
    """Ignores a broken link, because the reader of the link detects that."""
    with suppress(OSError):
        link.sendall(encode(kind, **fields), NO_SIGPIPE)


def refuse_waiting(listener: socket.socket, failure: Message) -> None:
    """Sends a failure to all users that have connected but have not been accepted yet."""
    # Accepts all of them first, or a user that tries again at once would get the old failure.
    links = []
    with suppress(OSError):
        listener.setblocking(False)
        while True:
            links.append(listener.accept()[0])
    for link in links:
        with link:
            send(link, "failed", **failure)


class Reader:
    """Splits the bytes of one link into messages."""

    def __init__(self, link: socket.socket) -> None:
        self._link = link
        self._rest = b""

    def read_or_none(self) -> list[Message] | None:
        """Receives once, and returns the messages that are complete. Returns None at the end of the
        link. Raises TimeoutError, and the errors of `decode`."""
        try:
            data = self._link.recv(1 << 16)
        except ConnectionError:
            return None
        *lines, self._rest = (self._rest + data).split(b"\n")
        if len(self._rest) > MESSAGE_BYTES_MAX:
            raise ValueError("control message too long")
        return [decode(line) for line in lines] if data else None


def messages_of(link: socket.socket, kind: str) -> Iterator[Message]:
    """Yields the messages of one kind until the link ends. Raises the errors of `Reader`."""
    reader = Reader(link)
    while (messages := reader.read_or_none()) is not None:
        yield from (message for message in messages if message["kind"] == kind)


def decode(line: bytes) -> Message:
    """Decodes a control message. Raises LaterRelease, or another ValueError if it is malformed."""
    match _json_or_none(line):
        case {"protocol": int(version)} if version > CONTROL_PROTOCOL_VERSION:
            raise LaterRelease(
                f"a control message comes from a later release of MetaStore (protocol {version}, "
                f"but its receiver supports protocol {CONTROL_PROTOCOL_VERSION}); use that release "
                "for all processes that share the folder"
            )
        case {"protocol": version, "kind": str()} as message if version == CONTROL_PROTOCOL_VERSION:
            return cast(Message, message)
    raise ValueError("a control message must be a JSON object with a protocol and a kind")
