"""The files of a folder, and the messages on its control socket.

A message is one line with a JSON object. Its key "kind" says what the other keys are:

    attach    from a user: `start` (see Start)
    leases    from a user: the `ids` of the leases that must end with its process
    stop      from `metastore stop`
    ready     from the node: its `address`, its `secret_file` and its `settings`
    stopping  from the node, after `stop`: the process ids of the `users`
    failed    from the node: the name of an `error` of errors.py, and its `text`; `is_refused` if
              it must not be started again; `own_settings` of the user that has started it

A release must understand `attach` and Start of all other releases, so that it can take over.
"""

import json
import socket
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from metastore.base.atomic_files import atomic_write
from metastore.base.system import NO_SIGPIPE, short_path

CONTROL = "control"  # the Unix socket
LOCK = "lock"  # held by the user who starts the node; the node locks the folder itself
DATA = "node"  # the data directory
REFUSAL = "node/refused.json"  # in the data directory, so that it ends with the refused data
SECRET = "secret"  # unless the settings name another file
LAST_START = "last-start.json"
LOG, OLD_LOG = "node.log", "node.log.1"
START_VARIABLE = "_METASTORE_START"  # gives a Start to the process of the node
HOST_MODULE = "metastore.embedded.host"

Message = dict[str, Any]


class Start(NamedTuple):
    """Describes how a user would start the node.

    settings: values by their names in docs/operations/settings.md, written as in variables. They
        replace those of the last start. An empty text restores the default.
    python, import_path: the interpreter and `sys.path`, which lead to this version. `python` is ""
        in a frozen program.
    known: the settings of the node that this user has had so far, for a folder that has lost them.
    """

    settings: dict[str, str]
    version: str
    python: str
    import_path: list[str]
    known: dict[str, str]

    @property
    def own_settings(self) -> list[dict[str, str]]:
        """All that determines the settings of a node which this user starts."""
        return [self.settings, self.known]

    def command(self, folder: Path) -> list[str]:
        return [self.python, "-P", "-m", HOST_MODULE, str(folder)]

    def variables(self) -> dict[str, str]:
        return {"PYTHONPATH": ":".join(self.import_path), START_VARIABLE: json.dumps(self)}


class LastStart(NamedTuple):
    """The last start that has succeeded. `others` has the addresses of the other nodes that the
    settings name. `secret_file` is "" if the node has none. It is stored relative to the folder,
    which can be renamed. `former` has the settings and the address from before the last change of
    `members` or `join`, and `forgotten` those that were refused. `folder` is the path."""

    settings: dict[str, str]
    address: str
    secret_file: str
    others: list[str]
    former: tuple[dict[str, str], str] | None = None
    forgotten: dict[str, str] | None = None
    folder: str = ""


def secret_in(folder: Path, secret_file: str) -> str:
    return secret_file and str(folder / secret_file)


def read_last_start(folder: Path) -> LastStart:
    """Returns empty values before the first start. Raises OSError or ValueError."""
    with suppress(FileNotFoundError):
        text = (folder / LAST_START).read_text()
        try:
            last = LastStart(**json.loads(text))
            return last._replace(secret_file=secret_in(folder, last.secret_file))
        except (ValueError, TypeError) as error:
            advice = "delete it, and give all settings again"
            raise ValueError(f"{LAST_START} is damaged ({error}); {advice}") from None
    return LastStart({}, "", "", [])


def write_last_start(folder: Path, last: LastStart) -> None:
    """Raises OSError."""
    if last.secret_file == secret_in(folder, SECRET):
        last = last._replace(secret_file=SECRET)
    with atomic_write(folder / LAST_START) as file:
        file.write(json.dumps(last._asdict(), indent=2).encode())


def listen() -> socket.socket:
    """Returns a new control socket in the working directory. Raises OSError."""
    Path(CONTROL).unlink(missing_ok=True)
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(CONTROL)
    listener.listen(socket.SOMAXCONN)
    return listener


def connect_or_none(folder: Path) -> socket.socket | None:
    """Returns a link to the control socket, or None if no node listens there. Raises OSError."""
    link = socket.socket(socket.AF_UNIX)
    try:
        link.settimeout(None)  # the program may have set a default
        with short_path(folder / CONTROL) as path:
            link.connect(path)
    except BaseException as error:
        link.close()
        if not isinstance(error, FileNotFoundError | ConnectionRefusedError):
            raise
        return None
    return link


def send(link: socket.socket, kind: str, **fields: object) -> None:
    """Ignores a broken link, because the reader of the link detects that."""
    with suppress(OSError):
        link.sendall(json.dumps({"kind": kind, **fields}).encode() + b"\n", NO_SIGPIPE)


class Reader:
    """Splits the bytes of one link into messages."""

    def __init__(self, link: socket.socket) -> None:
        self._link = link
        self._rest = b""

    def read_or_none(self) -> list[Message] | None:
        """Receives once, and returns the messages that are complete. Returns None at the end of the
        link. Raises TimeoutError, and ValueError for a line that is not JSON."""
        try:
            data = self._link.recv(1 << 16)
        except ConnectionError:
            return None
        *lines, self._rest = (self._rest + data).split(b"\n")
        return [json.loads(line) for line in lines] if data else None
