"""Removes the data from the entries and snapshots that a witness receives.

effects.py and snapshots.py use this module. A witness votes and stores the terms and
indexes of the log. If two nodes with data have agreed on an entry, the loss of one of them
therefore cannot lose the entry. A witness never leads, so no node receives entries from it.
"""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from metastore.engines.contract import SnapshotMeta
from metastore.engines.files import UNFINISHED, Files
from metastore.engines.memory.store import empty_state
from metastore.engines.snapshots.snapshot_format import SnapshotHeader, write_snapshot
from metastore.node.raft.messages import AppendEntries, Message
from metastore.node.raft.model import Entry, EntryType


def without_data(entries: Sequence[Entry]) -> tuple[Entry, ...]:
    """Returns the entries without their data.

    Membership changes keep their data, because a witness must have the current list of voters."""
    return tuple(
        [
            Entry(entry.term, entry.index) if entry.type is EntryType.NORMAL else entry
            for entry in entries
        ]
    )


def for_witness(messages: Sequence[Message]) -> list[Message]:
    """Returns the messages in the form for a witness."""
    return [
        replace(message, entries=without_data(message.entries))
        if isinstance(message, AppendEntries) and message.entries
        else message
        for message in messages
    ]


def write_empty_snapshot(folder: Path, meta: SnapshotMeta, files: Files) -> Path:
    """Writes a snapshot with the index and the members of `meta` but without keys.

    Returns the path of the file. Deletes the older snapshots in the folder. Any thread may call
    this function. Raises OSError if a file operation fails."""
    files.make_directory(folder)
    path = folder / f"empty-{meta.index:016x}-{meta.term:016x}.state"
    existing = [name for name in files.names(folder) if not name.endswith(UNFINISHED)]
    if path.name not in existing:
        state = empty_state().state
        header = SnapshotHeader(meta, state.keys.revision, state.keys.compacted_revision)
        write_snapshot(path, files, header, (), (), list(state.meta_rows()))
        for name in existing:
            files.remove(folder / name)
    return path
