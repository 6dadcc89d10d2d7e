"""Runs the node of a folder, in the process that launcher.py started.

The working directory is the folder, and this process holds its lock and its socket. All users wait
on that socket until the node has loaded its data, and all are told the cause if that fails.
"""

import os
import socket
from contextlib import suppress
from pathlib import Path

from metastore.base import log_lines
from metastore.base.private_files import DIRECTORY_MODE, share_new_files
from metastore.base.system import sync_path
from metastore.embedded import files
from metastore.embedded.control import LOG, Control, is_displaced
from metastore.embedded.messages import Failed, LaterRelease, Start
from metastore.embedded.node_machine import Event, NodeStateMachine, State
from metastore.embedded.permissions import Access, UnsafeFolder
from metastore.embedded.progress import Reporter
from metastore.embedded.settings import (
    StillRefused,
    changes_cluster,
    checked_settings,
    lacks_secret,
    placement_of,
    without_empty,
    would_change,
)
from metastore.node.exit_codes import NodeExitCode, describe
from metastore.node.process import log_failure, run_node
from metastore.node.runtime.loop import NodeLoop
from metastore.node.settings.schema import Settings
from metastore.node.settings.this_machine import is_this_machine
from metastore.node.storage.identity import FINAL_REFUSALS, JoinRefused
from metastore.transport.addresses import (
    NodeAddress,
    address_for_client,
    parse_bind_address,
    socket_path_or_none,
)
from metastore.transport.encryption.secret import file_content, new_secret
from metastore.transport.local_socket import LocalClients


def failure_or_none(start: Start) -> Failed | None:
    """Returns why this process could not run the node, as far as that can be determined while
    another node is running. Has no side effects."""
    try:
        checked_settings(files.read_last_start(Path()), start)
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
        failure, placement, node = None, placement_of(self._given), self._loop.node
        # If the refusal cannot be recorded, the cluster simply refuses the next start again.
        with suppress(OSError):
            if isinstance(error, FINAL_REFUSALS):
                text = (
                    f"{error}. The data_dir is `{files.DATA}` in this folder. To retry with the "
                    f"same data, delete {files.REFUSAL}"
                )
                files.write_json(Path(), files.REFUSAL, files.Refusal(placement, text))
                failure = Failed(text, _failure_of(error).error, is_refused=True)
            is_unaccepted = node.is_enrolling or node.cluster.split_brain_guard.waits_for
            if is_unaccepted and (former := self._last.former) is not None:
                last = files.LastStart(former, "", "", [], None, placement, str(self._folder))
                files.write_last_start(Path(), last)
        return failure

    def _run_node(self) -> None:
        share_new_files(Access.of(Path()).mode)
        files.prepare_files(Path())
        self._last = files.read_last_start(Path())
        self._given, self._config, settings = checked_settings(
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
        if changes_cluster(last, self._given):
            former, forgotten = without_empty(last.settings), None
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
        if unknown := sorted(without_empty(last.settings).keys() - self._given.keys()):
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
        return would_change(self._last, start, self._loop.node.settings.engine)


def _preferred_host(settings: Settings) -> str:
    """Returns the host whose container should run the node, or "" if any container will do. There
    is only one, because two containers would otherwise keep taking the node from each other."""
    own = [settings.own_member.peer] if settings.has_network else []
    listening = (one for one in settings.listening_addresses if not socket_path_or_none(one))
    addresses = map(parse_bind_address, (*own, *listening))
    return next((one.host for one in addresses if not one.seen_from_here.is_loopback), "")


def _create_files(settings: Settings) -> None:
    access = Access.of(Path())
    if not os.path.lexists(files.IGNORE):
        access.write(Path(files.IGNORE), b"*\n")  # keep the data and the secret out of Git
    files.create_alive(Path())
    if lacks_secret(settings):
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
