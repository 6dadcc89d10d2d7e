"""`restore` creates a cluster with the given members only. Members that were removed earlier stay
removed.
"""

from pathlib import Path

import pytest
from msgspec.structs import replace

from metastore.engines.disk.files import Files
from metastore.engines.snapshots.snapshot_format import SnapshotReader, write_snapshot
from metastore.node.member_record import MemberRecord, Membership, first_membership
from metastore.node.raft.model import ConfigurationState
from metastore.node.storage.identity import open_data_directory
from metastore.node.storage.recovery import recover
from metastore.node.tests.bootstrap import bootstrapped_by, initial_members
from metastore.node.tests.data_directories import make_backup, quiet
from metastore.offline.restore import (
    RestoreRefused,
    new_identity,
    opened_engine,
    restore,
)
from metastore.transport.protocol.member_ops import Role

NEW_CLUSTER = 99
HOST = "tcp://127.0.0.1:"
MEMBERS = (
    MemberRecord(1, Role.VOTER.value, HOST + "1", HOST + "2", HOST + "3", HOST + "4"),
    MemberRecord(2, Role.VOTER.value, "", "", "", ""),
    MemberRecord(3, Role.LEARNER.value, "", "", "", ""),
)


@pytest.fixture
def backup(tmp_path: Path) -> Path:
    made: Path = make_backup(tmp_path / "backup", tmp_path / "old")
    return made


def with_members(backup: Path, target: Path, membership: Membership) -> Path:
    """Writes a copy of the backup whose cluster has this membership. Returns its path."""
    with SnapshotReader(backup, Files()) as reader:
        meta = replace(reader.header.meta, configuration=membership.encode())
        header = replace(reader.header, meta=meta)
        versions, order, facts = (list(reader.versions()), list(reader.order()), reader.meta_rows())
        write_snapshot(target, Files(), header, versions, order, facts)
    return target


def restored(path: Path) -> Membership:
    """Returns the membership that the first start finds, whatever its settings contain."""
    directory = open_data_directory(path, NEW_CLUSTER, 1, "memory")
    with opened_engine(path, directory.identity) as (store, log):
        membership = recover(log, store, initial_members((1, 7))).membership
    directory.close()
    return membership


def test_the_new_cluster_has_the_members_that_were_given_and_their_roles(
    backup: Path, tmp_path: Path
) -> None:
    made = restore(backup, tmp_path / "new", new_identity(NEW_CLUSTER, 1, "memory"), MEMBERS, quiet)
    membership = restored(tmp_path / "new")
    expected = first_membership(MEMBERS, made.meta.index)
    assert membership == replace(expected, bootstrap=membership.bootstrap)
    assert membership.configuration == ConfigurationState(voters=(1, 2), learners=(3,))


def test_only_members_restored_from_the_same_file_belong_together(
    backup: Path, tmp_path: Path
) -> None:
    other = with_members(backup, tmp_path / "other", bootstrapped_by(1, 9))
    bootstraps = []
    for number, file in enumerate((backup, backup, other)):
        path = tmp_path / f"new{number}"
        restore(file, path, new_identity(NEW_CLUSTER, 1, "memory"), MEMBERS, quiet)
        bootstraps.append(restored(path).bootstrap)
    assert bootstraps[0] == bootstraps[1]
    assert bootstraps[0].origin
    assert not bootstraps[0].fits(bootstraps[2])
    assert not bootstraps[0].fits(bootstrapped_by(1, 2, 3).bootstrap)


def test_a_removed_member_stays_removed_after_repeated_restores(
    backup: Path, tmp_path: Path
) -> None:
    """Scenario E5."""
    old = replace(bootstrapped_by(1, 2), removed=(3, 9))
    for number in (1, 2):
        used = with_members(backup, tmp_path / f"used{number}", old)
        path = tmp_path / f"new{number}"
        restore(used, path, new_identity(NEW_CLUSTER, 1, "memory"), MEMBERS[:2], quiet)
        old = restored(path)
        assert old.removed == (3, 9)


def test_a_member_of_the_restored_cluster_cannot_use_the_id_of_a_removed_member(
    backup: Path, tmp_path: Path
) -> None:
    old = replace(bootstrapped_by(1, 2, 9), removed=(3,), leaving=(9,))
    used = with_members(backup, tmp_path / "used", old)
    with pytest.raises(RestoreRefused, match=r"node 3 was removed .* instead: 1, 2$"):
        restore(used, tmp_path / "new", new_identity(NEW_CLUSTER, 1, "memory"), MEMBERS, quiet)
    assert not (tmp_path / "new").exists()


def test_a_member_that_was_leaving_at_the_time_of_the_backup_is_removed_by_the_restore(
    backup: Path, tmp_path: Path
) -> None:
    used = with_members(backup, tmp_path / "used", replace(bootstrapped_by(1, 2, 9), leaving=(9,)))
    restore(used, tmp_path / "new", new_identity(NEW_CLUSTER, 1, "memory"), MEMBERS[:2], quiet)
    assert restored(tmp_path / "new").removed == (9,)


def test_restore_refuses_a_node_that_is_not_in_the_member_list(
    backup: Path, tmp_path: Path
) -> None:
    with pytest.raises(RestoreRefused, match=r"node 4 is not one of the members \(1, 2, 3\)"):
        restore(backup, tmp_path / "new", new_identity(NEW_CLUSTER, 4, "memory"), MEMBERS, quiet)
    assert not (tmp_path / "new").exists()
