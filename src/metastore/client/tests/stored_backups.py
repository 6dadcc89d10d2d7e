"""A backup as a node sends it, for the tests of the commands that read backups."""

from pathlib import Path


def write_backup(path: Path) -> None:
    """Writes a backup of a store with two keys. Node 7 was removed from the cluster."""
    # Imported here, as in the offline commands, because the client does not depend on the engines.
    from metastore.engines.contract import SnapshotMeta
    from metastore.engines.disk.files import Files
    from metastore.engines.meta_rows import SCALARS_ROW, Scalars
    from metastore.engines.snapshots.snapshot_format import SnapshotHeader, write_snapshot
    from metastore.node.member_record import Membership
    from metastore.node.raft.model import ConfigurationState

    membership = Membership(ConfigurationState(voters=(1,)), removed=(7,), index=9)
    header = SnapshotHeader(SnapshotMeta(9, 2, membership.encode()), 3, 0)
    versions = [(b"a", b"1", 2, 2, 1, 0), (b"b", b"2", 3, 3, 1, 0)]
    scalars = [(SCALARS_ROW, Scalars(3, 0, 128, 128).encode())]
    write_snapshot(path, Files(), header, versions, (), scalars)
