"""Exactly those who can write a folder can use its store. Each user runs in a container."""

import os
import stat
import struct
from pathlib import Path

import pytest

from integration.support.opened_folders import Programs
from integration.support.shared_volumes import Container, Volume
from metastore.embedded import files
from metastore.testing.waiting import eventually

pytestmark = pytest.mark.linux

ANN, BOB, EVE = 61_001, 61_002, 61_003
TEAM, EVERYBODY = 62_000, 62_001  # the second one is the primary group of all users
OPEN = "metastore.open(folder, timeout_s=60).put('key', 'value') and 'accepted'"
# Returns the files that the user can read or write, and the sockets to which it can connect.
REACHABLE = (
    "import pathlib",
    "paths = [pathlib.Path(folder, name) for name in {names!r}]",
    "[path.name for path in paths if os.access(path, os.R_OK) or os.access(path, os.W_OK)]",
)


def member(volume: Volume, user: int, **variables: str) -> Container:
    return volume.start(user=user, groups=[EVERYBODY, TEAM], variables=variables)


def outsider(volume: Volume) -> Container:
    return volume.start(user=EVE, groups=[EVERYBODY])


def reachable(volume: Volume, container: Container) -> list[str]:
    names = [str(path.relative_to(volume.path)) for path in volume.path.rglob("*")]
    assert {files.SOCKET, files.STATUS, files.LOG, f"{files.DATA}/identity"} <= {*names}
    return list(container.run(*(line.format(names=names) for line in REACHABLE)))


@pytest.mark.parametrize(
    ("owner", "mode", "engine"),
    [(ANN, 0o775, "memory"), pytest.param(0, 0o2775, "rocksdb", marks=pytest.mark.rocksdb)],
)
def test_two_users_share_a_store_that_a_third_one_cannot_reach(
    volume: Volume, owner: int, mode: int, engine: str
) -> None:
    volume.set_access(owner, TEAM, mode)
    variables = {"METASTORE_ENGINE": engine, "METASTORE_SNAPSHOT_ENTRIES": "100"}
    write = "[store.counter('n').add() for _ in range(250)][-1]"  # enough to replace a snapshot
    host, eve = member(volume, ANN, **variables).open(), outsider(volume)
    assert host.run(write) == 250
    for count, user in ((500, BOB), (750, ANN)):
        successor = member(volume, user).open()
        assert reachable(volume, eve) == []
        eventually("no snapshot is made", lambda: not [*volume.path.rglob("*.unfinished")])
        host.kill()
        assert successor.run(write) == count
        host = successor
    assert "SettingsInvalid: the folder" in eve.run(OPEN)
    assert stat.S_IMODE(volume.path.stat().st_mode) == mode
    assert "Permission denied" not in (volume.path / files.LOG).read_text()


def test_a_store_works_after_fsgroup_has_changed_its_modes(volume: Volume) -> None:
    volume.set_access(ANN, EVERYBODY, 0o700)
    first = member(volume, ANN, METASTORE_ADDRESS="127.0.0.1:7001")  # so that it has a secret
    assert first.run(OPEN) == "accepted"
    first.kill()
    for path in (volume.path, *volume.path.rglob("*")):  # as the kubelet does
        os.chown(path, -1, TEAM)
        path.chmod(path.stat().st_mode | (0o2770 if path.is_dir() else 0o660))
    assert member(volume, BOB).open().run("store.get('key').text") == "value"


def test_all_users_share_an_empty_dir_of_kubernetes(volume: Volume) -> None:
    volume.set_access(0, 0, 0o777)
    first, second = volume.start(user=ANN).open(), volume.start(user=BOB).open()
    assert first.run(OPEN) == "accepted"
    first.kill()
    assert second.run("store.get('key').text") == "value"


def test_the_files_follow_a_change_of_the_permissions(volume: Volume) -> None:
    volume.set_access(ANN, TEAM, 0o755)
    member(volume, ANN).open()
    bob = member(volume, BOB)
    assert reachable(volume, bob) == []
    assert "is not writable" in bob.run(OPEN)
    volume.path.chmod(0o775)
    assert bob.run(OPEN) == "accepted"
    volume.path.chmod(0o755)
    eventually("the group has no access", lambda: reachable(volume, bob) == [])


def test_the_primary_group_of_an_owner_outside_the_group_gains_no_access(volume: Volume) -> None:
    volume.set_access(ANN, TEAM, 0o775)
    volume.start(user=ANN, groups=[EVERYBODY]).open()
    assert reachable(volume, outsider(volume)) == []


def test_the_mask_of_an_access_control_list_gives_the_group_no_access(volume: Volume) -> None:
    volume.set_access(ANN, TEAM, 0o750)
    # As after `setfacl -m u:EVE:rwx`: the owner, this user, the group, the mask and others.
    entries = [(1, 7, -1), (2, 7, EVE), (4, 5, -1), (0x10, 7, -1), (0x20, 0, -1)]
    value = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)
    os.setxattr(volume.path, "system.posix_acl_access", value)
    assert stat.S_IMODE(volume.path.stat().st_mode) == 0o770
    member(volume, ANN).open()
    assert reachable(volume, member(volume, BOB)) == []


def test_a_folder_that_another_user_has_opened_to_everybody_is_refused(volume: Volume) -> None:
    volume.set_access(EVE, EVE, 0o777)
    assert f"belongs to user {EVE}" in member(volume, ANN).run(OPEN)
    assert not os.listdir(volume.path)


def test_root_starts_the_node_as_the_owner_and_without_its_variables(volume: Volume) -> None:
    volume.set_access(ANN, TEAM, 0o700)
    root = volume.start(variables={"PASSWORD": "of root"}).open()
    assert {path.stat().st_uid for path in volume.path.rglob("*")} == {ANN}
    (node,) = (one for one in root.processes() if files.LAUNCHER in one.cmdline())
    assert "PASSWORD" not in node.environ()


def test_the_owner_can_open_a_store_that_root_has_restored(
    volume: Volume, programs: Programs
) -> None:
    programs.open().put("key", "value")
    volume.set_access(ANN, TEAM, 0o700)
    assert programs.command("backup", "file").returncode == 0
    assert programs.command("restore", "file", name=volume.path.name).returncode == 0
    assert member(volume, ANN).open().run("store.get('key').text") == "value"


def test_root_uses_no_secret_that_the_owner_of_the_folder_cannot_read(volume: Volume) -> None:
    volume.set_access(ANN, TEAM, 0o700)
    (secret := volume.root / "secret").touch(0o600)
    files.write_last_start(volume.path, files.LastStart({}, "", str(secret), []))
    assert files.read_last_start(volume.path).secret_file == ""
    os.chown(secret, ANN, TEAM)
    assert files.read_last_start(volume.path).secret_file == str(secret)


def plant(volume: Volume, name: str, target: Path) -> None:
    (volume.path / name).unlink(missing_ok=True)
    (volume.path / name).symlink_to(f"/mnt/private/{target.name}")
    os.lchown(volume.path / name, BOB, TEAM)


def test_the_node_writes_through_no_link_of_another_user(volume: Volume) -> None:
    volume.set_access(0, TEAM, 0o2770)
    (private := volume.root / "private").mkdir()
    (victim := private / "victim").write_text("{}")
    victim.chmod(0o600)

    def open_as_root() -> str:
        mounted = {"data": volume.path, "private": private}
        root = volume.start([*volume.interpreter, "/mnt/data"], mounted=mounted)
        result = root.run(OPEN)
        root.kill()
        return str(result)

    for name in (files.LOG, files.SOCKET, files.STATUS):
        plant(volume, name, victim)
    assert open_as_root() == "accepted"
    plant(volume, f"{files.DATA}/identity.new", victim)
    assert f"'identity.new', a symbolic link or special file of user {BOB}" in open_as_root()
    (volume.path / files.DATA / "identity.new").unlink()
    (volume.path / files.OLD_LOG).hardlink_to(victim)
    assert open_as_root() == "accepted"
    assert (victim.read_text(), stat.S_IMODE(victim.stat().st_mode)) == ("{}", 0o600)
