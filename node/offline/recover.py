"""Recovers from a lost quorum: makes one stopped node with an intact disk the only member.

The new state is computed on a copy of the directory. Only one step changes the directory itself: it
installs the new state like a snapshot from a leader. After a crash, the directory therefore has
either the old state or the new one.
"""

import os
import shutil
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from queue import Queue
from typing import NamedTuple

from metastore.base import system
from metastore.engines.contract import Store
from metastore.engines.files import Files
from metastore.engines.memory.records import MemoryRecords
from metastore.engines.snapshots.snapshot_format import (
    UNFINISHED,
    Fact,
    SnapshotReader,
    write_snapshot,
)
from metastore.engines.state import State
from metastore.node.etcd_gateway import TEMPORARY_FOLDER
from metastore.node.member_record import Membership
from metastore.node.offline.contents.opening import open_contents
from metastore.node.offline.contents.read_only_files import Progress, ReadingFiles
from metastore.node.offline.directory import held, identity_of
from metastore.node.offline.members import membership_after
from metastore.node.offline.recovery_plan import Plan, Refused, make_plan
from metastore.node.offline.restore import opened_engine
from metastore.node.raft.model import NO_LIMIT, NO_NODE, Entry, EntryType
from metastore.node.storage.identity import LOCK_FILE, Identity
from metastore.node.storage.recovery import recover

KEPT = "before-recovery-"  # followed by the index at which the new log starts
_WORK = "recovery" + UNFINISHED
_RECOVERED = "recovered.state"
_NOT_COPIED = (LOCK_FILE, TEMPORARY_FOLDER, "lost+found")
_LINKED = (".sst", ".state")  # files that are never changed once they have their final name


class Done(NamedTuple):
    kept: Path  # the copy of the directory as it was
    revision: int
    key_count: int


class EndMissing(Exception):
    """Raised if an error occurred after the installation of the new state had begun. The message
    reports whether the directory has the new state, and where the copy of the old directory is."""


class Recovery:
    """The recovery of one data directory, which the caller has locked. The caller reads `plan`
    before it calls `carry_out`."""

    def __init__(self, path: Path, plan: Plan, progress: Progress) -> None:
        self.plan = plan
        self._path = path
        self._progress = progress
        self._is_installing = False

    def carry_out(self) -> Done:
        """Makes the node the only member. Raises StorageDamaged, StorageFailed or OSError if the
        recovery failed and the directory is unchanged. Raises EndMissing after any error if the
        directory may have changed."""
        kept = self._path / f"{KEPT}{self.plan.after.index}"
        work, file = self._path / _WORK, self._path / _RECOVERED
        self._remove_leftovers(kept)
        try:
            _copy(self._path, kept.with_name(kept.name + UNFINISHED))
            kept.with_name(kept.name + UNFINISHED).rename(kept)
            try:
                _copy(self._path, work)
                self._write_new_state(work, file)
                return Done(kept, *self._install(file))
            finally:
                shutil.rmtree(work, ignore_errors=True)
                file.unlink(missing_ok=True)
        except BaseException as error:
            if self._is_installing and (state := self._new_state_or_empty()):
                reason = str(error) or type(error).__name__
                text = f"{state}; the directory as it was: {kept}; what failed: {reason}"
                raise EndMissing(text) from error
            # The copy has the size of the directory, and a full disk may have caused the error.
            with suppress(OSError):
                self._remove_leftovers(kept)
            raise

    def _new_state_or_empty(self) -> str:
        """Returns an empty string if the directory still has the old state. If it has the new
        state, the next start of the node completes the missing steps."""
        node = f"node {self.plan.identity.node_id}"
        try:
            with open_contents(self._path, self.plan.identity.engine, self._progress) as contents:
                is_new = contents.stored().applied == self.plan.after
        except Exception as error:
            return f"whether {node} is recovered cannot be read ({error}): run `metastore verify`"
        return f"{node} IS recovered, it is the only member now: start it" if is_new else ""

    def _remove_leftovers(self, kept: Path) -> None:
        """Removes the files of a recovery that was interrupted before it changed the directory."""
        for leftover in (kept, self._path / _WORK, *self._path.glob(f"{KEPT}*{UNFINISHED}")):
            if leftover.exists():
                shutil.rmtree(leftover)
        for file in (_RECOVERED, _RECOVERED + UNFINISHED):
            (self._path / file).unlink(missing_ok=True)

    def _write_new_state(self, work: Path, file: Path) -> None:
        """Applies all entries of the log to the copy, and writes the resulting state to `file`."""
        with opened_engine(work, self.plan.identity) as (store, log):
            recovered = recover(log, store, None)
            mirror, first = recovered.mirror, recovered.last_applied + 1
            entries = mirror.entries(first, mirror.last_index() + 1, NO_LIMIT)
            _apply(store, entries, recovered.membership)
            saved: Queue[Exception | None] = Queue()
            meta = store.save_snapshot(saved.put)
            if (error := saved.get()) is not None:
                raise error
            self._write(store.export_snapshot(meta), file)

    def _write(self, exported: Path, file: Path) -> None:
        with SnapshotReader(exported, ReadingFiles(self._progress)) as reader:
            header = replace(reader.header, meta=self.plan.after)
            facts = _without_fences(reader.facts())
            write_snapshot(file, Files(), header, reader.versions(), reader.order(), facts)

    def _install(self, file: Path) -> tuple[int, int]:
        meta = self.plan.after
        with opened_engine(self._path, self.plan.identity) as (store, log):
            log.recover()
            store.prepare_snapshot(meta, file)
            self._is_installing = True
            store.install_snapshot(meta, file)  # from here on the directory has the new state
            log.append((), (meta.term, NO_NODE, meta.index), meta)
            log.sync()
            return store.revision, store.key_count


@contextmanager
def open_recovery(
    path: Path, node_id: int, progress: Progress, *, is_forced: bool = False
) -> Iterator[Recovery]:
    """Locks the data directory, so that no node can start in it, and plans the recovery.
    `is_forced` allows the recovery of a node that does not vote.

    Raises Refused, DataDirectoryLocked, DataDirectoryUnusable, DataDirectoryForeign, EngineMissing,
    StorageDamaged, StorageFailed or OSError."""
    with held(path, alone=True):
        identity = identity_of(path)
        _check_node(identity, node_id)
        yield Recovery(path, make_plan(path, identity, progress, is_forced=is_forced), progress)


def _check_node(identity: Identity, node_id: int) -> None:
    if identity.node_id != node_id:
        raise Refused(f"this is the directory of node {identity.node_id}, not of node {node_id}")


def _without_fences(facts: Iterable[Fact]) -> Iterator[Fact]:
    """Removes all fences. No other replica is left to differ from, and a fenced node never becomes
    leader."""
    state = State(MemoryRecords(), facts)
    for node_id, _ in state.alarms.fenced():
        state.alarms.unfence(node_id)
    yield from state.all_facts()


def _apply(store: Store, entries: Sequence[Entry], membership: Membership) -> None:
    normal: list[Entry] = []
    for entry in entries:
        if entry.type is EntryType.NORMAL:
            normal.append(entry)
            continue
        store.apply(normal)
        normal = []
        membership = membership_after(membership, entry)
        store.skip(entry.index, entry.term, membership.encode())
    store.apply(normal)


def _copy(path: Path, target: Path) -> None:
    """Copies all files of a node to `target` and syncs them. Files that never change are linked
    instead."""
    target.mkdir()
    for child in sorted(path.iterdir()):
        if child.name in _NOT_COPIED or child.name.startswith((KEPT, "recover")):
            continue
        if child.is_dir():
            shutil.copytree(child, target / child.name, copy_function=_link_or_copy)
        else:
            shutil.copy2(child, target / child.name)
    for entry in [target, *target.rglob("*")]:
        system.sync_path(entry)
    system.sync_path(path)


def _link_or_copy(source: str, target: str) -> None:
    if source.endswith(_LINKED):
        with suppress(OSError):  # some file systems have no hard links
            os.link(source, target)
            return
    shutil.copy2(source, target)
