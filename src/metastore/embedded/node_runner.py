"""Runs the node of a folder, in the process that launcher.py started.

The working directory is the folder, and this process holds its lock and its socket. All users wait
on that socket until the node has loaded its data, and all are told the cause if that fails.
"""

import os
import socket
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from metastore.base import log_lines
from metastore.base.private_files import DIRECTORY_MODE, share_new_files
from metastore.base.system import sync_path
from metastore.embedded import files
from metastore.embedded.control import LOG, Control, is_displaced
from metastore.embedded.messages import Failed, LaterRelease, Start
from metastore.embedded.node_machine import Event, NodeStateMachine, State
from metastore.embedded.permissions import Access, UnsafeFolder
from metastore.embedded.progress import Reporter
from metastore.node.exit_codes import NodeExitCode, describe
from metastore.node.opening import check_start
from metastore.node.process import log_failure, run_node
from metastore.node.runtime.loop import NodeLoop
from metastore.node.settings.checks import without_network
from metastore.node.settings.schema import NodeSettingsInvalid, Settings, schema
from metastore.node.settings.sources import combine, read_file
from metastore.node.settings.this_machine import is_this_machine
from metastore.node.storage.identity import (
    FINAL_REFUSALS,
    IDENTITY_FILE,
    DataDirectoryForeign,
    JoinRefused,
    read_identity,
    stored_engine,
)
from metastore.transport.addresses import (
    NodeAddress,
    address_for_client,
    parse_bind_address,
    socket_path_or_none,
)
from metastore.transport.encryption.secret import file_content, new_secret
from metastore.transport.local_socket import LocalClients

_ADDRESSING = ("members", "address", "listen", "join")
_PLACING = (*_ADDRESSING, "config")
_OF_CLUSTER = ("members", "join", "config")
# Settings that identify the data, so a restored folder must keep its own values.
_OF_DATA = {"cluster_id", "node_id"}


class StillRefused(Exception):
    """Raised instead of starting with data and settings that the cluster has already rejected."""


def failure_or_none(start: Start) -> Failed | None:
    """Returns why this process could not run the node, as far as that can be determined while
    another node is running. Has no side effects."""
    try:
        _checked_settings(files.read_last_start(Path()), start)
    except Exception as error:
        return _failure_of(error)
    return None


class NodeRunner:
    """Runs the node once, with the remembered settings and the settings of the machine's start."""

    def __init__(
        self,
        folder: Path,
        machine: NodeStateMachine,
        lock: int,
        listener: socket.socket,
        progress: Reporter,
    ) -> None:
        self._folder, self._machine, self._lock, self._listener = folder, machine, lock, listener
        self._progress = progress
        self._control: Control | None = None  # None until the node has loaded its data

    def run(self) -> tuple[Failed | None, list[socket.socket]]:
        """Runs the node until it stops. Returns its failure, and the connections of its users."""
        failure = None
        try:
            self._run_node()
        except Exception as error:
            if isinstance(error, LaterRelease):
                LOG.error("%s", error)
            elif not isinstance(error, StillRefused | UnsafeFolder):
                log_failure(error)
            failure = self._note_refusal(error) or _failure_of(error)
        with suppress(OSError):
            files.correct_modes(Path())
        return failure, self._control.close() if self._control else []

    def _note_refusal(self, error: Exception) -> Failed | None:
        """Records a refusal by the cluster, and forgets the settings that have led to it. Returns
        the failure if the refusal is final."""
        is_refusal = isinstance(error, (*FINAL_REFUSALS, JoinRefused))
        if self._machine.state is State.STARTING or not is_refusal:
            return None
        failure, placing, node = None, _only(_PLACING, self._given), self._loop.node
        # If the refusal cannot be recorded, the cluster simply refuses the next start again.
        with suppress(OSError):
            if isinstance(error, FINAL_REFUSALS):
                text = (
                    f"{error}. The data_dir is `{files.DATA}` in this folder. To retry with the "
                    f"same data, delete {files.REFUSAL}"
                )
                files.write_json(Path(), files.REFUSAL, files.Refusal(placing, text))
                failure = Failed(text, _failure_of(error).error, is_refused=True)
            is_unaccepted = node.is_enrolling or node.cluster.split_brain_guard.waits_for
            if is_unaccepted and (former := self._last.former) is not None:
                last = files.LastStart(former, "", "", [], None, placing, str(self._folder))
                files.write_last_start(Path(), last)
        return failure

    def _run_node(self) -> None:
        share_new_files(Access.of(Path()).mode)
        files.prepare_files(Path())
        self._last = files.read_last_start(Path())
        self._given, self._config, settings = _checked_settings(
            self._last, self._machine.start, is_fallback=self._machine.is_fallback
        )
        _create_files(settings)
        host = _preferred_host(settings)
        self._missing_host = host if host and not is_this_machine(host) else ""
        self._local = LocalClients(
            settings.connections_max,
            settings.request_limits.frame_bytes,
            lambda: is_displaced(self._folder),
        )
        if killed_count := self._progress.killed_count:
            log_lines.configure(settings.log_level, settings.log_format)
            text = (
                "earlier starts were killed while loading; unless their container or service was "
                "stopped, check its memory limit: count=%d"
            )
            LOG.warning(text, killed_count)
        run_node(settings, {}, self._on_open, self._local, self._on_turn)

    def _on_open(self, loop: NodeLoop) -> None:
        """Called again if the node is reopened."""
        self._loop, settings, last = loop, loop.node.settings, self._last
        others = [str(m.addresses) for m in settings.members if m.node_id != settings.node_id]
        others += map(address_for_client, settings.join)
        former, forgotten = last.former, last.forgotten
        if last.folder and _only(_OF_CLUSTER, last.settings) != _only(_OF_CLUSTER, self._given):
            former, forgotten = _without_empty(last.settings), None
            Path(files.REFUSAL).unlink(missing_ok=True)
        bound = loop.node.sockets.with_ports(settings.binds)
        started = files.LastStart(
            self._given,
            str(NodeAddress(*map(_seen_from_here, bound))) if settings.has_network else "",
            str(settings.secret_file or ""),
            others,
            former,
            forgotten,
            str(self._folder),
            self._config,
        )
        if unknown := sorted(_without_empty(last.settings).keys() - self._given.keys()):
            LOG.warning("dropping settings that this release does not have: %s", ", ".join(unknown))
        if started != self._last:
            files.write_last_start(Path(), started)
        self._last = started
        if self._control is not None:
            self._serve(self._control)
        elif self._machine.state is State.STARTING:
            self._machine.handle(Event.OPENED)

    def _on_turn(self) -> None:
        if self._control is not None:
            if self._loop.node.serving.requests.is_stopping:
                self._control.announce_stop()
            return
        self._progress.is_waiting = not self._loop.has_more
        if not self._loop.node.is_replaying:
            self._progress.close()
            self._control = Control(
                self._folder,
                self._machine,
                self._lock,
                self._listener,
                self._local,
                self._differs,
                self._finish_snapshot,
            )
            self._serve(self._control)

    def _serve(self, control: Control) -> None:
        node = self._loop.node
        control.serve(self._last, self._missing_host, node.status_board, node.store)
        # Even an unused node writes, for example when a key expires.
        self._loop.before_turn = control.exit_if_overwritten

    def _finish_snapshot(self) -> bool:
        """Stops throttling the snapshot that is being saved. Returns whether there is one."""
        return self._loop.node.replication.snapshot_saver.finish_soon()

    def _differs(self, start: Start) -> bool:
        """Returns whether the settings of a user change those of the node."""
        implied = {"engine": self._loop.node.settings.engine}
        wanted = _without_empty(_merged(self._last, start))
        if implied | wanted != implied | _without_empty(self._given):
            return True
        return self._was_edited(start.settings.get("config", ""))

    def _was_edited(self, config_path: str) -> bool:
        """Returns whether the values in the settings file have changed since the node read them."""
        if not (os.path.isfile(config_path) and os.access(config_path, os.R_OK)):
            return False  # the file may exist only in the user's container
        try:
            return read_file(Path(config_path)) != self._config
        except NodeSettingsInvalid:
            return True  # the successor reports the error to the user, and this node keeps running


def _checked_settings(
    last: files.LastStart, start: Start, *, is_fallback: bool = False
) -> tuple[dict[str, str], dict[str, Any] | None, Settings]:
    """Returns the given settings, the values in their file, and the resulting node settings. Raises
    StillRefused, or the errors of exit_codes.py."""
    given = _merged(last, start)
    _check_not_copy_of_member(last, given)
    _check_not_refused(given)
    config = _config_or_none(given.get("config"), last, start, is_fallback=is_fallback)
    _check(settings := _load(given, config))
    return given, config, settings


def _merged(last: files.LastStart, start: Start) -> dict[str, str]:
    """Returns the settings for this start. Empty values stay, as a record of a deliberate reset."""
    remembered, engine = last.settings, stored_engine(Path(files.DATA))
    if engine == "memory" and remembered.get("engine") == "rocksdb":
        # Converting the data to RocksDB takes an explicit setting, not a remembered one.
        remembered = remembered | {"engine": ""}
    # The user of a member must never get a store of its own because the folder has lost its list.
    is_forgotten = _only(_PLACING, start.known) == last.forgotten
    has_lost_list = _only(_OF_CLUSTER, start.known) and remembered.keys().isdisjoint(_OF_CLUSTER)
    if is_forgotten or has_lost_list or not Path(files.LAST_START).exists():
        remembered = remembered | start.known
    elif remembered.keys() <= {*_OF_DATA, "engine"}:
        # A folder restored from a backup remembers only its IDs and engine, so take the other
        # settings from the client.
        remembered = remembered | {n: v for n, v in start.known.items() if n not in _OF_DATA}
    if engine == "rocksdb":  # the remembered engine may predate a conversion to RocksDB
        remembered = remembered | {"engine": engine}
    names = {"config", *(entry.name for entry in schema())} - {"data_dir"}
    return {name: value for name, value in (remembered | start.settings).items() if name in names}


def _without_empty(settings: dict[str, str]) -> dict[str, str]:
    return {name: value for name, value in settings.items() if value}


def _only(names: Sequence[str], settings: dict[str, str]) -> dict[str, str]:
    return {name: settings[name] for name in names if settings.get(name)}


def _check_not_copy_of_member(last: files.LastStart, settings: dict[str, str]) -> None:
    """Raises DataDirectoryForeign if this folder would impersonate a member whose own folder still
    exists. While that member is stopped, the cluster could not tell them apart."""
    if not last.others or _only(_PLACING, settings) != _only(_PLACING, last.settings):
        return
    own, original = (Path(folder, files.DATA, IDENTITY_FILE) for folder in ("", last.folder))
    with suppress(OSError):
        is_same = read_identity(own).directory_id == read_identity(original).directory_id
        if is_same and not Path(last.folder).samefile("."):
            raise DataDirectoryForeign(
                f"it is a copy of the member in {last.folder}, and would write to that member's "
                "cluster. To inspect the data, restore a backup. To move the member, rename the "
                "old folder"
            )


def _check_not_refused(settings: dict[str, str]) -> None:
    """Raises StillRefused, or the errors of `files.read_json`."""
    with suppress(FileNotFoundError):
        refusal = files.read_json(Path(files.REFUSAL), files.Refusal)
        if refusal.settings == _only(_PLACING, settings):
            raise StillRefused(refusal.text)


def _config_or_none(
    path: str | None, last: files.LastStart, start: Start, *, is_fallback: bool
) -> dict[str, Any] | None:
    """Returns the values in the settings file. They are those of the last start in a fallback, or
    if this user has not named the file and cannot read it. Raises NodeSettingsInvalid."""
    if not path:
        return None
    is_remembered = last.config is not None and path == last.settings.get("config")
    if is_remembered and is_fallback:
        return last.config
    if is_remembered and "config" not in start.settings and not os.access(path, os.R_OK):
        LOG.warning("cannot read %s; using its values from the last start", path)
        return last.config
    return read_file(Path(path))


def _load(given: dict[str, str], config: dict[str, Any] | None) -> Settings:
    """Returns the settings of the node. Unless they ask for the network, it has no address and no
    secret. Otherwise it has the secret of the folder, unless they name another one."""
    own = {name: value for name, value in given.items() if value and name != "config"}
    sources = [(f"file {given['config']}", config)] if config else []
    sources.append(("setting", own))
    named = {name for _, values in sources for name, value in values.items() if value}
    has_address = not named.isdisjoint(_ADDRESSING)
    defaults = {"secret_file": files.SECRET}
    if not has_address:
        # The etcd gateway, if enabled, needs a TCP address to connect to the node.
        defaults["listen"] = "127.0.0.1:0"
    settings = combine([("default", defaults), *sources, ("folder", {"data_dir": files.DATA})])
    if not has_address and not settings.etcd:
        settings = without_network(settings)
    elif "secret_file" not in named:
        settings = replace(settings, secret_file=None if settings.insecure else Path(files.SECRET))
    elif own.get("secret_file") == files.SECRET:
        settings = replace(settings, secret_file=Path(files.SECRET))
    # The path is relative, because the folder is the working directory; see launcher.py.
    return replace(settings, data_dir=Path(files.DATA))


def _preferred_host(settings: Settings) -> str:
    """Returns the host whose container should run the node, or "" if any container will do. There
    is only one, because two containers would otherwise keep taking the node from each other."""
    own = [settings.own_member.peer] if settings.has_network else []
    listening = (one for one in settings.listening_addresses if not socket_path_or_none(one))
    addresses = map(parse_bind_address, (*own, *listening))
    return next((one.host for one in addresses if not one.seen_from_here.is_loopback), "")


def _lacks_secret(settings: Settings) -> bool:
    return settings.secret_file == Path(files.SECRET) and not os.path.lexists(files.SECRET)


def _check(settings: Settings) -> None:
    """Checks the settings before any file is created. Raises the errors of exit_codes.py."""
    if _lacks_secret(settings):
        if len(settings.members) > 1 or settings.join:
            expected = (
                "the same file on all machines (create one with `metastore secret create FILE`)"
            )
            raise NodeSettingsInvalid("setting", "secret_file", None, expected)
        settings = replace(settings, secret_file=None)
    elif settings.secret_file == Path(files.SECRET) and not os.access(files.SECRET, os.R_OK):
        raise UnsafeFolder(
            f"has a secret that user {os.geteuid()} cannot read; remove the folder's sticky bit "
            "(`chmod -t`), then open the folder once as the secret's owner"
        )
    check_start(settings)


def _create_files(settings: Settings) -> None:
    access = Access.of(Path())
    if not os.path.lexists(files.IGNORE):
        access.write(Path(files.IGNORE), b"*\n")  # keep the data and the secret out of Git
    files.create_alive(Path())
    if _lacks_secret(settings):
        Access.of_secret(Path()).write(Path(files.SECRET), file_content([new_secret()]))
    if not os.path.lexists(files.DATA):
        os.mkdir(files.DATA, DIRECTORY_MODE)  # owner-only until the next line sets the permissions
        access.apply_to_all(Path(), [files.DATA])
        sync_path(Path())


def _seen_from_here(socket_address: str) -> str:
    return str(parse_bind_address(socket_address).seen_from_here)


def _failure_of(error: Exception) -> Failed:
    if isinstance(error, StillRefused | LaterRelease):
        return Failed(str(error), is_refused=isinstance(error, StillRefused))
    if isinstance(error, UnsafeFolder):
        return Failed(f"the folder {error}", "SettingsInvalid")
    # Check the context, because the engines report a MemoryError as damaged storage.
    if MemoryError in (type(error), type(error.__context__)):
        return Failed("it ran out of memory; raise its memory limit")
    code, text = describe(error)
    names = {NodeExitCode.CONFIGURATION: "SettingsInvalid", NodeExitCode.NETWORK: "BindFailed"}
    return Failed(text, names.get(code, "NodeStopped"))
