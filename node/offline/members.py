"""Reads the member list from a disk, and applies the membership changes of a log to it.

The functions are pure. Their results are those of the Raft core of a running node, but no core is
needed.
"""

from typing import Any

from metastore.engines.contract import LogEntry, SnapshotMeta, StorageDamaged
from metastore.node.member_record import Membership, RecordDamaged, decode_edits
from metastore.node.raft.changes import Changer, ChangeRefused, restore
from metastore.node.raft.model import ConfigurationChange


def membership_of(meta: SnapshotMeta, where: object) -> Membership:
    """Decodes the member list of a snapshot or log base. Raises StorageDamaged if the list is
    damaged; the message begins with `where`."""
    try:
        return Membership.decode(meta.configuration)
    except RecordDamaged as error:
        raise StorageDamaged(f"{where}: {error}") from None


def membership_after(membership: Membership, entry: LogEntry) -> Membership:
    """Returns the member list after a configuration entry. An entry that cannot be applied changes
    nothing, as on every node."""
    try:
        change = ConfigurationChange.decode(entry.data)
        put, removed = decode_edits(change.context)
        configuration, progress = restore(membership.configuration, entry.index, 1)
        changer = Changer(configuration, progress, entry.index, 1)
        after = changer.make(change)[0].to_state()
    except (ChangeRefused, RecordDamaged, ValueError):
        return membership
    return membership.changed(after, put=put, removed=removed, index=entry.index)


def shown_members(membership: Membership) -> list[dict[str, Any]]:
    """Returns the members as plain values. Directory ids are in hexadecimal, as elsewhere."""
    return [
        info._asdict() | {"directory_id": f"{info.directory_id:x}"} for info in membership.infos()
    ]
