"""`metastore.open` returns a client for the store in a folder, or for a remote cluster.

aio.py has the asyncio version.
"""

import filecmp
import os
import re
import warnings
import weakref
from collections.abc import Sequence
from contextlib import suppress
from datetime import timedelta
from pathlib import Path
from typing import Any, Literal
from urllib.parse import unquote

from metastore.base import redirection
from metastore.base.atomic_files import final_name
from metastore.base.private_files import DIRECTORY_MODE
from metastore.base.record_locks import RecordLocks
from metastore.client.arguments import to_default_timeout
from metastore.client.client import Client
from metastore.client.connections.client_keys import ClientSecurity
from metastore.client.connections.environment import CannotConnect, Channel
from metastore.client.core.base_client import TIMEOUT_S
from metastore.client.core.system_environment import SocketEnvironment
from metastore.client.core.target import ENDPOINTS_VARIABLE, URL_VARIABLE, Target, find_target
from metastore.client.errors import SettingsInvalid
from metastore.client.leases.lease_state import LeaseState
from metastore.embedded import files, permissions
from metastore.embedded.attachment import Attachment
from metastore.transport.addresses import folder_endpoint
from metastore.transport.encryption.curve_keys import CurveClient
from metastore.transport.encryption.secret import SecretFile
from metastore.transport.encryption.tokens import SCHEME
from metastore.transport.errors import SecretFileInvalid

PREFIX = "METASTORE_"
_ADDRESS = re.compile(r".*://.*|[^/]+:\d+")  # matches a URL or HOST:PORT, but not "./a:1"
# A new folder may contain these names, and hidden ones.
_EXPECTED_NAMES = {
    *files.STORED,
    files.SECRET,
    files.SOCKET,
    files.STATUS,
    files.LOADING,
    "lost+found",
}


def open(
    folder: str | os.PathLike[str],
    *,
    members: str | Sequence[str] | None = None,
    secret_file: str | os.PathLike[str] | None = None,
    address: str | None = None,
    join: str | Sequence[str] | None = None,
    engine: Literal["memory", "rocksdb"] | None = None,
    timeout_s: float | timedelta = TIMEOUT_S,
) -> Client:
    """Returns a client for the store in `folder`, creating the store if necessary.

    Any number of processes on one machine can open the same folder, even from different containers.
    The first process starts a node in the background, and the others share it. The node is
    restarted if it exits. When a process dies, the node releases that process's locks and jobs
    immediately.

    Anyone with write access to the folder can use the store. A new folder is private (mode 0700),
    and an existing folder keeps its mode. See docs/python/permissions.md for details.

    Omitted arguments, and all other node settings, are read from environment variables such as
    METASTORE_MEMBERS. The folder remembers its settings, and a node that is running with different
    settings is restarted. If METASTORE_URL is set, the client connects to that cluster and the
    folder is not touched.

    Args:
        folder: The path of the folder, or its URL in the form used for Celery:
            `metastore:///var/lib/shop`, `metastore://./data` or `metastore://~/shop`.
        members: The addresses (HOST or HOST:PORT) of all machines that store the data. A machine
            that is not listed starts no node and acts only as a client.
        secret_file: The path of the secret that all members share. Defaults to the file `secret` in
            the folder.
        address: This node's address, if it cannot be derived from `members`. Without `members`,
            `address` or `join`, the node does not open a port.
        join: Addresses of a running cluster that this node joins as an additional member.
        engine: The storage engine. A new store defaults to "memory", which also persists to disk.
            "rocksdb" converts an existing store, and there is no conversion back.
        timeout_s: The default timeout for calls, in seconds. Defaults to 5.

    Returns:
        The client, as soon as the node has loaded its data, even if its cluster has no quorum.

    Raises:
        SettingsInvalid: A setting is invalid, or this user may not use the folder.
        BindFailed: The address is already in use.
        NodeStopped: The node cannot run for another reason.
    """
    timeout_s = to_default_timeout(timeout_s)
    target, environment = resolve_target(
        folder, members=members, secret_file=secret_file, address=address, join=join, engine=engine
    )
    return Client(target, timeout_s=timeout_s, environment=environment)


def resolve_target(
    folder: str | os.PathLike[str], **arguments: object
) -> tuple[Target, SocketEnvironment]:
    """Returns the target and environment for the client that `open` creates. Raises the errors
    documented there."""
    if not isinstance(folder, str | os.PathLike) or not os.fspath(folder):
        raise SettingsInvalid(f"the folder must be a path such as 'data', not {folder!r}")
    if isinstance(folder, str) and names_folder_or_nothing(folder):
        folder = unquote(folder.removeprefix(SCHEME))
    elif isinstance(folder, str) and _ADDRESS.fullmatch(folder):
        raise SettingsInvalid(
            f"open() takes a folder, such as 'data' or '{SCHEME}/var/lib/shop'; pass addresses to "
            f"Client(), or set {URL_VARIABLE} to a cluster's URL"
        )
    if folder == ":memory:":  # SQLite users may expect this name to work
        raise SettingsInvalid(
            "there is no in-memory store; pass a folder, for example from tempfile.mkdtemp(); "
            "in tests, the pytest plugin gives each test an empty store "
            "(docs/python/testing.md)"
        )
    if redirection.active or os.environ.get(URL_VARIABLE):
        return find_target(None, None), SocketEnvironment()
    if not folder:
        if os.environ.get(ENDPOINTS_VARIABLE):
            return find_target(None, None), SocketEnvironment()
        raise SettingsInvalid(f"{SCHEME} names no store; add a folder, or set {URL_VARIABLE}")
    path = Path(folder).expanduser().absolute()
    settings = _given_settings(arguments)
    if addresses := _addresses_of_other_machines(path, settings):
        own = path / files.SECRET
        secret_file = settings.get("secret_file") or (own if own.exists() else None)
        return find_target(addresses, secret_file), SocketEnvironment()
    prepare_folder(path)
    if secret_file := settings.get("secret_file"):
        _warn_of_another_secret(path, secret_file)
        if Path(secret_file).resolve() == path.resolve() / files.SECRET:
            # A relative path stays valid if the folder is renamed.
            settings["secret_file"] = files.SECRET
    environment = FolderEnvironment(Attachment(path, settings))
    return environment.target, environment


def names_folder_or_nothing(url: str) -> bool:
    """A host must not pass for a relative folder: each machine would get a store of its own."""
    rest = url.removeprefix(SCHEME)
    is_path = not rest or rest.startswith(("/", "~/", "./", "../"))
    return url.startswith(SCHEME) and is_path and "?" not in rest


def _warn_of_another_secret(folder: Path, given: str) -> None:
    """This is no error, because a store may get a new secret when it grows to three machines."""
    with suppress(OSError, ValueError):  # the node itself reports an unusable secret file
        last = files.read_last_start(folder).secret_file
        if last and not filecmp.cmp(last, given, shallow=False):
            text = (
                f"the secret {given} differs from the secret that {folder} has used so far, so "
                "existing tokens will stop working"
            )
            warnings.warn(f"{text}; to switch back, pass secret_file={last!r}", stacklevel=4)


def _given_settings(arguments: dict[str, object]) -> dict[str, str]:
    """Returns the variables and the arguments. The node drops the names that are no settings."""
    variables = (name for name in os.environ if name.startswith(PREFIX))
    settings = {name.removeprefix(PREFIX).lower(): os.environ[name] for name in variables}
    for name, value in arguments.items():
        if value is not None:
            parts: Sequence[Any] = value if isinstance(value, list | tuple) else [value]
            if not all(isinstance(part, str | os.PathLike) for part in parts):
                raise SettingsInvalid(f"{name} must be a str or a list of str, not {value!r}")
            settings[name] = ",".join(map(os.fspath, parts))
    for name, value in settings.items():
        if value and name.endswith(("_file", "config")):
            settings[name] = os.path.abspath(os.path.expanduser(value))
    return settings


def _addresses_of_other_machines(folder: Path, settings: dict[str, str]) -> list[str]:
    """Returns the members if this machine is none of them, and otherwise nothing."""
    # A member whose address is missing for now must fail, and not become a client unnoticed.
    if not (settings.get("members") or settings.get("config")) or os.path.exists(
        folder / files.DATA
    ):
        return []
    # The node is a large package, and most programs that open a folder never need it.
    from metastore.node.settings.schema import NodeSettingsInvalid, NotAMember
    from metastore.node.settings.sources import load

    variables = {PREFIX + name.upper(): value for name, value in settings.items()}
    try:
        load(["--data-dir", files.DATA], variables)
    except NotAMember as error:
        return str(error.value).split(",")
    except NodeSettingsInvalid:
        pass  # stored settings may supply what is missing; if not, the node reports the error
    return []


def prepare_folder(folder: Path) -> None:
    """Creates or checks the folder. Raises SettingsInvalid."""
    try:
        folder.parent.mkdir(parents=True, exist_ok=True)
        with suppress(FileExistsError):
            folder.mkdir(DIRECTORY_MODE)
        if folder.is_file():
            raise SettingsInvalid(f"{folder} is a file; the store needs a folder of its own")
        permissions.check_user(folder)
        # The node may be writing one of its files right now, or may have been killed meanwhile.
        names = (name for name in os.listdir(folder) if not name.startswith("."))
        foreign = sorted(name for name in names if final_name(name) not in _EXPECTED_NAMES)
        if foreign and not (folder / files.LAST_START).exists():
            raise SettingsInvalid(
                f"the folder {folder} contains other files, such as {foreign[0]!r}; the store "
                f"needs a folder of its own, such as {folder / 'metastore'}"
            )
    except permissions.UnsafeFolder as error:
        raise SettingsInvalid(f"the folder {folder} {error}") from None
    except OSError as error:
        raise SettingsInvalid(f"cannot use the folder {folder}: {error.strerror}") from None


class FolderEnvironment(SocketEnvironment):
    """Connects a client to its folder's node and to the other members. Owns the attachment."""

    def __init__(self, attachment: Attachment) -> None:
        self._attachment = attachment
        self._early: list[Channel] = []
        self.lease_marks = marks = RecordLocks(attachment.folder / files.ALIVE)
        # Also runs if the client is dropped.
        self._close = weakref.finalize(self, _release, attachment, marks, self._early)
        # Do not detach at interpreter exit, when the client still needs the node to release locks.
        self._close.atexit = False
        super().__init__()
        self._endpoint = folder_endpoint(attachment.folder)
        self.target = Target([self._endpoint], _FolderSecurity(attachment))
        # Before its first call, the program may drop privileges, or the folder may be renamed.
        with suppress(CannotConnect):
            self._early.append(super().connect(self._endpoint, None))

    def connect(self, endpoint: str, curve: CurveClient | None) -> Channel:
        attachment, is_own = self._attachment, endpoint == self._endpoint
        problem = attachment.problem()
        if problem and (is_own or attachment.machine.is_refused):
            raise CannotConnect(problem)
        if is_own and self._early and os.getpid() == self._process_id:
            return self._early.pop()
        if not is_own and attachment.secret_file and curve is None:
            # The client then lets its own node forward the requests.
            raise CannotConnect(f"this process cannot read the secret {attachment.secret_file}")
        return super().connect(endpoint, curve)

    def local_failure(self) -> str:
        return self._attachment.failure()

    def local_refusal(self) -> str:
        machine = self._attachment.machine
        return machine.problem() if machine.is_refused else ""

    def is_loading(self) -> bool:
        return self._attachment.is_loading()

    def end_with_process(self, lease: LeaseState) -> None:
        self._attachment.end_with_process(lease)

    def close(self) -> None:
        self._close()


def _release(attachment: Attachment, marks: RecordLocks, unused: list[Channel]) -> None:
    marks.close()
    attachment.close()
    while unused:
        unused.pop().close(0)


class _FolderSecurity(ClientSecurity):
    """The keys of the secret file that the node uses now. There are none while the node has no
    secret, or if this process cannot read it."""

    def __init__(self, attachment: Attachment) -> None:
        self._attachment = attachment
        self._path = ""  # the secret file that was last read

    def curves(self) -> list[CurveClient]:
        path = self._attachment.secret_file
        if path and path != self._path:
            with suppress(SecretFileInvalid):
                self._source, self._path = SecretFile(path), path
        return super().curves() if path and path == self._path else []
