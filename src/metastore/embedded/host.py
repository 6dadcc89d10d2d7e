"""The process of a folder's node: `python -P -m metastore.embedded.host FOLDER`.

It takes the lock and listens at the control socket before it opens the node. So all users wait at
this socket, and all of them receive the cause if the start fails.

The process works inside the folder, with relative paths. If somebody deletes or renames the folder
and opens a new one with the same name, this node cannot write into it.
"""

import json
import os
import signal
import socket
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import NoReturn

from metastore.base import file_locks
from metastore.base.atomic_files import atomic_write
from metastore.base.private_files import DIRECTORY_MODE
from metastore.embedded import files
from metastore.embedded.control import Control
from metastore.node.exit_codes import NodeExitCode, describe
from metastore.node.opening import check_start
from metastore.node.process import log_failure, run_node
from metastore.node.runtime.loop import NodeLoop
from metastore.node.settings.schema import NodeSettingsInvalid, Settings, schema
from metastore.node.settings.sources import combine, read_file
from metastore.node.storage.identity import (
    FINAL_REFUSALS,
    IDENTITY_FILE,
    DataDirectoryForeign,
    JoinRefused,
    read_identity,
)
from metastore.transport.addresses import NodeAddress, address_for_client, parse_bind_address
from metastore.transport.encryption.secret import file_content, new_secret
from metastore.transport.errors import ListenFailed
from metastore.transport.free_ports import random_address

LOCK_S_MAX = 50.0  # for the node before this one to stop
POLL_INTERVAL_S = 0.01
ADDRESSES_MAX = 5  # that are tried in turn, if other processes are faster in taking them
_PLACING = ("members", "address", "listen", "join", "config")
_OF_CLUSTER = ("members", "join", "config")


class StillRefused(Exception):
    """Raised in place of a start with data and settings that the cluster has refused before."""


def main(folder: Path, inherited: list[int]) -> NoReturn:
    """`inherited` has the lock and the control socket if this process replaces another node."""
    start = files.Start(*json.loads(os.environ.pop(files.START_VARIABLE)))
    os.umask(0o077)
    signal.pthread_sigmask(signal.SIG_SETMASK, [])
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    if inherited:
        lock, listener = inherited[0], socket.socket(fileno=inherited[1])
        for descriptor in inherited:
            os.set_inheritable(descriptor, False)
    else:
        try:
            os.chdir(folder)
            os.chmod(".", DIRECTORY_MODE)
            lock, listener = _lock(), files.listen()
            _detach()
        except OSError as error:
            sys.exit(str(error))
    successor = Host(folder, start, listener).run(is_replacement=bool(inherited))
    if successor is not None:
        # The lock and the socket stay open, so that no old user can start the old node meanwhile.
        inherited = [lock, listener.fileno()]
        for descriptor in inherited:
            os.set_inheritable(descriptor, True)
        command = [*successor.command(folder), *map(str, inherited)]
        os.execve(command[0], command, {**os.environ, **successor.variables()})
    with suppress(OSError):
        os.unlink(files.CONTROL)  # many tools cannot copy a socket
    os._exit(0)  # the links end with the process, so a user that sees their end finds the lock free


def _lock() -> int:
    """Returns the descriptor with the lock. Exits if another node listens."""
    lock = os.open(".", os.O_RDONLY | os.O_DIRECTORY)  # somebody could delete a lock file
    deadline = time.monotonic() + LOCK_S_MAX
    while time.monotonic() < deadline:
        if file_locks.try_lock(lock):
            return lock
        if files.connect_or_none(Path()) is not None:
            sys.exit()
        time.sleep(POLL_INTERVAL_S)
    sys.exit(f"the previous node does not stop; see {files.LOG}")


def _detach() -> None:
    """Continues in a child whose output goes to the log."""
    log = os.open(files.LOG, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    if os.fork():
        os._exit(0)
    os.dup2(log, 1)
    os.dup2(log, 2)
    os.close(log)


class Host:
    """Runs the node once, with the remembered settings and those of `start`."""

    def __init__(self, folder: Path, start: files.Start, listener: socket.socket) -> None:
        self._folder = folder
        self._start = start
        self._last = files.LastStart({}, "", "", [])
        self._given: dict[str, str] = {}
        self._control = Control(folder, listener, start.version, self._differs)
        self._is_unaccepted: Callable[[], bool] = bool  # whether no cluster has accepted the node

    def run(self, *, is_replacement: bool) -> files.Start | None:
        """Returns the start of the user whose version or settings must take over, or None."""
        try:
            self._last = files.read_last_start(Path())
            self._given = _merged(self._last, self._start)
            _check_not_copy_of_member(self._last, self._given)
            _check_not_refused(self._given)
            self._run_node()
        except Exception as error:
            failure = _failure_of(error, logs=True) | self._note_refusal(error)
            self._control.end(failure | {"own_settings": self._start.own_settings})
            # Settings that fail must not take a member away from its cluster.
            goes_back = is_replacement and self._start.settings and not self._control.is_started
            return self._start._replace(settings={}) if goes_back else None
        return self._control.end(None)

    def _note_refusal(self, error: Exception) -> files.Message:
        """Records a refusal by the cluster, and forgets the settings that have led to it. Returns
        what the users must know of this."""
        news: files.Message = {}
        if not self._control.is_started or not isinstance(error, (*FINAL_REFUSALS, JoinRefused)):
            return news
        with suppress(OSError):  # the cluster then refuses the next start, too
            if isinstance(error, FINAL_REFUSALS):
                text = (
                    f"{error}. The data_dir is `{files.DATA}` in this folder. To try the same data "
                    f"again, delete {files.REFUSAL}"
                )
                with atomic_write(Path(files.REFUSAL)) as file:
                    refusal = {"settings": _only(_PLACING, self._given), "text": text}
                    file.write(json.dumps(refusal, indent=2).encode())
                news |= {"is_refused": True, "text": text}
            if self._last.former is not None and self._is_unaccepted():
                settings, address = self._last.former
                secret_file = settings.get("secret_file", files.SECRET)
                former = files.LastStart(settings, address, secret_file, [])
                files.write_last_start(
                    Path(), former._replace(forgotten=_only(_PLACING, self._given))
                )
        return news

    def _run_node(self) -> None:
        # The same ports as before keep the URLs of tokens valid. Another folder may have them now.
        is_placed = bool(_only(_PLACING, self._last.settings))
        address = (not is_placed and self._last.address) or random_address()
        for left in reversed(range(ADDRESSES_MAX)):
            settings = _load(self._given, address)
            _create_files(settings)
            try:
                run_node(settings, {}, self._on_open)
                return
            except ListenFailed:
                if not left or settings.address != address or self._control.is_started:
                    raise
            address = random_address()

    def _on_open(self, loop: NodeLoop) -> None:
        settings, board = loop.node.settings, loop.node.status_board
        others = [str(m.addresses) for m in settings.members if m.node_id != settings.node_id]
        others += map(address_for_client, settings.join)
        node, last = loop.node, self._last
        former, forgotten = last.former, last.forgotten
        self._is_unaccepted = lambda: node.is_enrolling or bool(node.cluster.split_guard.waits_for)
        if last.address and _only(_OF_CLUSTER, last.settings) != _only(_OF_CLUSTER, self._given):
            former, forgotten = (_without_empty(last.settings), last.address), None
            Path(files.REFUSAL).unlink(missing_ok=True)
        started = files.LastStart(
            self._given,
            str(NodeAddress(*map(_seen_from_here, loop.node.sockets.with_ports(settings.binds)))),
            str(settings.secret_file or ""),
            others,
            former,
            forgotten,
            str(self._folder),
        )
        if started != self._last:
            files.write_last_start(Path(), started)
        self._last = started
        self._control.serve(started, lambda: not others and board.members_count <= 1)

    def _differs(self, start: files.Start) -> bool | files.Message:
        """Returns whether the settings of a user change those of the node. Returns a failure if
        they are wrong, so that a mistake does not stop a node that runs."""
        merged = _merged(self._last, start)
        differs = _without_empty(merged) != _without_empty(self._given)
        try:
            if differs:
                _check_not_refused(merged)
                loaded = _load(merged, self._last.address)
                _create_files(loaded)
                check_start(loaded)
        except Exception as error:
            return _failure_of(error, logs=False)
        return differs


def _merged(last: files.LastStart, start: files.Start) -> dict[str, str]:
    """Returns the settings for this start. Empty values stay, as a record of a deliberate reset."""
    # The user of a member must never get a store of its own because the folder has lost its list.
    remembered = last.settings
    is_forgotten = _only(_PLACING, start.known) == last.forgotten
    has_lost_list = _only(_OF_CLUSTER, start.known) and remembered.keys().isdisjoint(_OF_CLUSTER)
    if is_forgotten or has_lost_list or not Path(files.LAST_START).exists():
        remembered = remembered | start.known
    names = {"config", *(entry.name for entry in schema())} - {"data_dir"}
    return {name: value for name, value in (remembered | start.settings).items() if name in names}


def _without_empty(settings: dict[str, str]) -> dict[str, str]:
    return {name: value for name, value in settings.items() if value}


def _only(names: Sequence[str], settings: dict[str, str]) -> dict[str, str]:
    return {name: settings[name] for name in names if settings.get(name)}


def _check_not_copy_of_member(last: files.LastStart, settings: dict[str, str]) -> None:
    """Raises DataDirectoryForeign if this folder would take the place of a member whose own folder
    is still there. While that member is stopped, the cluster could not tell them apart."""
    if not last.others or _only(_PLACING, settings) != _only(_PLACING, last.settings):
        return
    own, original = (Path(folder, files.DATA, IDENTITY_FILE) for folder in ("", last.folder))
    with suppress(OSError):
        is_same = read_identity(own).directory_id == read_identity(original).directory_id
        if is_same and not Path(last.folder).samefile("."):
            raise DataDirectoryForeign(
                f"it is a copy of the member in {last.folder}, and would write to its cluster. To "
                "look at the data, restore a backup. To move the member, rename the old folder"
            )


def _check_not_refused(settings: dict[str, str]) -> None:
    """Raises StillRefused."""
    with suppress(FileNotFoundError):
        refusal = json.loads(Path(files.REFUSAL).read_bytes())
        if refusal["settings"] == _only(_PLACING, settings):
            raise StillRefused(refusal["text"])


def _load(given: dict[str, str], address: str) -> Settings:
    """Returns the settings of the node. Unless they say otherwise, it listens at `address`, and has
    the secret of the folder."""
    config = given.get("config")
    own = {name: value for name, value in given.items() if value and name != "config"}
    sources = [(f"file {config}", read_file(Path(config)))] if config else []
    sources.append(("setting", own))
    named = {name for _, values in sources for name in values}
    defaults = {} if named.intersection(_PLACING) else {"listen": address}
    defaults["secret_file"] = files.SECRET
    settings = combine([("default", defaults), *sources, ("folder", {"data_dir": files.DATA})])
    if "secret_file" not in named:
        settings = replace(settings, secret_file=None if settings.insecure else Path(files.SECRET))
    elif own.get("secret_file") == files.SECRET:
        settings = replace(settings, secret_file=Path(files.SECRET))
    return replace(settings, data_dir=Path(files.DATA))  # relative; see the top of this module


def _create_files(settings: Settings) -> None:
    if not (ignored := Path(".gitignore")).exists():
        ignored.write_text("*\n")  # the secret must not be committed
    if settings.secret_file == Path(files.SECRET) and not settings.secret_file.exists():
        if len(settings.members) > 1 or settings.join:
            expected = "the same file on all machines (`metastore secret create FILE` makes one)"
            raise NodeSettingsInvalid("setting", "secret_file", None, expected)
        with atomic_write(settings.secret_file) as file:
            file.write(file_content([new_secret()]))


def _seen_from_here(socket_address: str) -> str:
    return str(parse_bind_address(socket_address).seen_from_here)


def _failure_of(error: Exception, *, logs: bool) -> files.Message:
    if isinstance(error, StillRefused):
        return {"error": "NodeStopped", "text": str(error), "is_refused": True}
    if logs:
        log_failure(error)
    code, text = describe(error)
    names = {NodeExitCode.CONFIGURATION: "SettingsInvalid", NodeExitCode.NETWORK: "BindFailed"}
    return {"error": names.get(code, "NodeStopped"), "text": text}


if __name__ == "__main__":
    main(Path(sys.argv[1]), [int(text) for text in sys.argv[2:]])
