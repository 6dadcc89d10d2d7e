"""Exactly those who can write a folder can use its store. Each user runs in a container."""

import os
import stat
import struct
import subprocess
import sys
from pathlib import Path

import pytest

from integration.support.opened_folders import Programs
from integration.support.shared_volumes import Container, Volume
from metastore.embedded import control_socket, files, permissions
from metastore.embedded.spawning import LAUNCHER
from metastore.node.access.audit import NOTE_FILE
from metastore.testing.waiting import eventually
from metastore.transport.local_socket import REQUESTS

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
    first = volume.start(user=ANN, variables={"METASTORE_ADDRESS": "127.0.0.1:7001"}).open()
    second = volume.start(user=BOB).open()  # it will need the secret of the first one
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


def set_acl(path: Path, kind: str, entries: list[tuple[int, int, int]]) -> None:
    value = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)
    os.setxattr(path, f"system.posix_acl_{kind}", value)


def test_a_reader_of_the_folder_inherits_no_access_to_the_files(
    volume: Volume, programs: Programs
) -> None:
    volume.set_access(ANN, TEAM, 0o2770)
    for kind in ("access", "default"):
        entries = [(1, 7, -1), (2, 5, EVE), (4, 7, -1), (0x10, 7, -1), (0x20, 0, -1)]
        set_acl(volume.path, kind, entries)
    host = member(volume, ANN, METASTORE_ADDRESS="127.0.0.1:7001").open()
    host.pause()  # so that it cannot correct the new secret
    assert programs.command("secret", "rotate", name=volume.path.name).returncode == 0
    assert reachable(volume, outsider(volume)) == []


def test_the_mask_of_an_access_control_list_gives_the_group_no_access(volume: Volume) -> None:
    volume.set_access(ANN, TEAM, 0o750)
    # As after `setfacl -m u:EVE:rwx`: the owner, this user, the group, the mask and others.
    entries = [(1, 7, -1), (2, 7, EVE), (4, 5, -1), (0x10, 7, -1), (0x20, 0, -1)]
    set_acl(volume.path, "access", entries)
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
    (node,) = (one for one in root.processes() if LAUNCHER in one.cmdline())
    assert "PASSWORD" not in node.environ()


@pytest.mark.parametrize("engine", ["memory", pytest.param("rocksdb", marks=pytest.mark.rocksdb)])
def test_the_owner_can_open_a_store_that_root_has_restored_and_recovered(
    volume: Volume, programs: Programs, engine: str
) -> None:
    programs.open().put("key", "value")
    volume.set_access(ANN, TEAM, 0o700)
    assert programs.command("backup", "file").returncode == 0
    for command in (
        ["restore", "file", "--engine", engine, "--members", "1,2"],
        ["recover", "--node-id", "1", "--yes", "--force"],
        ["inspect", "--verify"],
    ):
        done = programs.command(*command, name=volume.path.name)
        assert done.returncode == 0, done.stderr
    assert not [*volume.path.glob(".*")]
    assert member(volume, ANN).open().run("store.get('key').text") == "value"


def test_root_uses_no_secret_that_the_owner_of_the_folder_cannot_read(volume: Volume) -> None:
    volume.set_access(ANN, TEAM, 0o700)
    (secret := volume.root / "secret").touch(0o600)
    files.write_last_start(volume.path, files.LastStart({}, "", str(secret), []))
    assert files.read_last_start(volume.path).secret_file == ""
    os.chown(secret, ANN, TEAM)
    assert files.read_last_start(volume.path).secret_file == str(secret)
    secret.unlink()  # the owner could put a link there later
    assert files.read_last_start(volume.path).secret_file == ""


def test_a_command_of_root_follows_no_link_that_the_owner_creates_meanwhile(
    volume: Volume, programs: Programs
) -> None:
    programs.open()
    volume.set_access(EVE, EVE, 0o700)
    programs.command("backup", "file")
    programs.command("restore", "file", "--members", "1,2", name=volume.path.name)
    victim = volume.path / ".of-root"
    line = programs.command_line("recover", "--node-id", "1", "--force", name=volume.path.name)
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(line, cwd=programs.root, text=True, **pipes) as command:
        assert "node 1" in command.stdout.readline()  # it has checked the folder
        victim.write_text("precious")
        (note := volume.path / files.DATA / NOTE_FILE).unlink()
        note.symlink_to(f"../{victim.name}")
        command.communicate("y\n")
    assert victim.read_text() == "precious"


@pytest.mark.parametrize(("change", "error"), [("link", "symbolic link"), ("owner", "no longer")])
def test_a_client_does_not_carry_its_settings_to_another_store(
    volume: Volume, change: str, error: str
) -> None:
    (folder := volume.path / "data").mkdir()
    os.chown(folder, EVE, EVE)
    (other := volume.path / "other").mkdir()
    root = volume.start()
    root.run("folder += '/data'", "0")
    (node,) = (one for one in root.open().processes() if LAUNCHER in one.cmdline())
    folder.rename(volume.path / "old")
    if change == "link":
        os.chown(other, EVE, EVE)
        folder.symlink_to(other.name)
    else:
        other.rename(folder)
    node.kill()
    eventually("it is refused", lambda: error in str(root.run("store.get('key', timeout_s=0.5)")))
    assert not os.listdir(folder)


@pytest.mark.parametrize(("group", "is_given"), [(0, False), (TEAM, True)])
def test_root_gives_the_node_no_named_group_of_which_the_owner_is_no_member(
    volume: Volume, group: int, is_given: bool
) -> None:
    volume.set_access(EVE, group, 0o770)
    user = permissions.node_user(volume.path)
    assert (group in (user["group"], *user["extra_groups"])) == is_given


def test_the_secret_keeps_its_group_when_another_user_rotates_it(volume: Volume) -> None:
    volume.set_access(ANN, TEAM, 0o775)
    member(volume, ANN, METASTORE_ADDRESS="127.0.0.1:7001").open()
    rotate = "from metastore.transport.encryption.secret import begin_rotation"
    assert member(volume, BOB).run(rotate, "begin_rotation(folder + '/secret')") is None
    assert (volume.path / files.SECRET).stat().st_gid == TEAM


def test_the_socket_follows_a_change_of_the_permissions_during_the_start(volume: Volume) -> None:
    volume.set_access(ANN, TEAM, 0o775)
    (hooks := volume.root / "hooks").mkdir()
    (hooks / "sitecustomize.py").write_text(  # the launcher forks when it has created the socket
        "import os\nos.register_at_fork(before=lambda: os.chmod('/mnt/data', 0o755))"
    )
    volume.start(
        [*volume.interpreter, "/mnt/data"],
        user=ANN,
        groups=[TEAM],
        mounted={"data": volume.path, "hooks": hooks},
        variables={"PYTHONPATH": ":".join(["/mnt/hooks", *filter(os.path.isabs, sys.path)])},
    ).open()
    assert stat.S_IMODE(volume.path.stat().st_mode) == 0o755
    assert reachable(volume, member(volume, BOB)) == []


def test_a_read_only_mount_gives_no_access(volume: Volume) -> None:
    volume.start().open()
    reader = volume.start()
    assert reader.run("os.system(f'mount -o remount,bind,ro {folder}')") == 0
    assert "is on a read-only mount" in reader.run(OPEN)
    for first_byte in (REQUESTS, control_socket.CONTROL):
        for proof in ("", "os.open(folder + '/socket', os.O_PATH)", "os.open('.', os.O_PATH)"):
            answer = reader.run(
                "import socket; link = socket.socket(socket.AF_UNIX); link.settimeout(10)",
                "link.connect(folder + '/socket')",
                f"socket.send_fds(link, [{first_byte!r}], [{proof}])",
                "link.recv(1)",
            )
            assert answer == b""


def test_the_children_of_a_node_import_nothing_from_the_folder(volume: Volume) -> None:
    (node,) = (one for one in volume.start().open().processes() if LAUNCHER in one.cmdline())
    (volume.path / "planted.py").touch()
    child = [sys.executable, "-m", "planted"]
    done = subprocess.run(child, cwd=volume.path, env=node.environ(), capture_output=True)
    assert b"No module named planted" in done.stderr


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
    assert f"'identity.new', a symbolic link or special file owned by user {BOB}" in open_as_root()
    (volume.path / files.DATA / "identity.new").unlink()
    (volume.path / files.OLD_LOG).hardlink_to(victim)
    assert open_as_root() == "accepted"
    assert (victim.read_text(), stat.S_IMODE(victim.stat().st_mode)) == ("{}", 0o600)


@pytest.mark.rocksdb
def test_the_leftovers_of_a_killed_node_do_not_stop_another_user(volume: Volume) -> None:
    def leave(name: str, mode: int) -> None:
        path = volume.path / files.DATA / name
        path.mkdir() if mode & stat.S_IXUSR else path.touch()
        os.chown(path, ANN, TEAM)
        path.chmod(mode)

    volume.set_access(0, TEAM, 0o2770)
    leave("", 0o700)
    first = member(volume, BOB, METASTORE_ENGINE="rocksdb")
    assert first.run(OPEN) == "accepted"
    first.kill()
    leave("identity.new", 0o660)
    leave("identity.unfinished", 0o600)
    (snapshots,) = (volume.path / files.DATA).rglob("snapshots")
    snapshot = f"{snapshots}/snapshot-{9:016x}-{1:016x}.unfinished"
    leave(snapshot, 0o2770)
    leave(f"{snapshot}/database.tmp", 0o2750)
    leave(f"{snapshot}/database.tmp/CURRENT", 0o640)
    assert member(volume, BOB).run(OPEN) == "accepted"


def test_the_new_owner_reaches_the_node_of_root_after_chown(volume: Volume) -> None:
    volume.set_access(0, 0, 0o700)
    volume.start().open()
    socket = volume.path / files.SOCKET
    os.chown(volume.path, ANN, EVERYBODY)
    eventually("the socket follows", lambda: socket.exists() and socket.stat().st_uid == ANN)
    assert member(volume, ANN).run(OPEN) == "accepted"


def test_root_that_cannot_change_its_user_is_an_ordinary_user(volume: Volume) -> None:
    root = volume.start(["setpriv", "--bounding-set=-all", "--inh-caps=-all", *volume.interpreter])
    volume.set_access(ANN, TEAM, 0o777)
    assert "is not shared" in root.run(OPEN)
    volume.set_access(ANN, 0, 0o2770)
    assert root.run(OPEN) == "accepted"
