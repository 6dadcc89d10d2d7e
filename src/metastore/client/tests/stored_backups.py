"""A backup as a node sends it, for the tests of the commands that read backups."""

from pathlib import Path


def write_backup(path: Path) -> None:
    """Writes a backup of a store with two keys. Node 7 was removed from the cluster."""
    # Imported here, as in the offline commands, because the client does not depend on the engines.
    from metastore.engines.contract import SnapshotMeta
    from metastore.engines.files import Files
    from metastore.engines.snapshots.snapshot_format import SnapshotHeader, write_snapshot
    from metastore.node.member_record import Membership
    from metastore.node.raft.model import ConfigurationState

    membership = Membership(ConfigurationState(voters=(1,)), removed=(7,), index=9)
    header = SnapshotHeader(SnapshotMeta(9, 2, membership.encode()), 3, 0)
    versions = [(b"a", b"1", 2, 2, 1, 0), (b"b", b"2", 3, 3, 1, 0)]
    scalars = [(b"scalars", b"\x96\x03\x00\xcc\x80\xcc\x80\x90\x90")]
    write_snapshot(path, Files(), header, versions, (), scalars)
