"""`metastore.open` with `members`: the same program on several machines, which are folders here."""

import shutil
import socket
from pathlib import Path

import pytest

import metastore
from integration.support.opened_folders import Programs, free_address, node_of, nodes_below
from metastore.cli.stop import stop_node
from metastore.embedded import files
from metastore.testing.waiting import eventually
from metastore.transport.addresses import parse_node_address
from metastore.transport.encryption.secret import create_secret_file


@pytest.fixture
def members() -> list[str]:
    return [free_address() for _ in range(3)]


@pytest.fixture
def secret_file(tmp_path: Path) -> Path:
    create_secret_file(tmp_path / "secret")
    return tmp_path / "secret"


def voters_count(store: metastore.Client) -> int:
    return sum(member.state == "member" for member in store.admin.members())


def test_open_returns_without_a_quorum_and_members_stay_until_they_are_stopped(
    programs: Programs, members: list[str], secret_file: Path
) -> None:
    def open_member(number: int) -> metastore.Client:
        options = {"members": members, "address": members[number], "secret_file": secret_file}
        return programs.open(f"m{number}", **options)

    first = open_member(0)
    with pytest.raises(metastore.Unavailable):
        first.put("key", "early", timeout_s=0.2)
    open_member(1).close()
    open_member(2).close()
    first.put("key", "value")
    first.close()

    # The settings of this node name nobody else, but another one has joined it.
    with programs.open("grown", address=free_address()) as grown:
        last = files.read_last_start(programs.root / "grown")
        address = free_address()
        options = {"address": address, "join": last.address, "secret_file": last.secret_file}
        programs.open("joined", **options).close()
        eventually("two voters", lambda: voters_count(grown) == 2)

    # A sole node that lost its user later has stopped, so the members had time to do so.
    programs.open("sole").close()
    eventually("the sole node has stopped", lambda: not nodes_below(programs.root / "sole"))
    assert len(nodes_below(programs.root)) == 5

    assert programs.command("stop", name="m0").returncode == 0
    assert programs.command("get", "key", name="m0").stdout == "value\n"
    assert len(nodes_below(programs.root)) == 4
    assert programs.open("m0").get("key").text == "value"  # with the remembered settings


def test_the_raft_status_of_a_folder_comes_only_from_its_own_node(
    programs: Programs, members: list[str], secret_file: Path
) -> None:
    def open_member(number: int) -> metastore.Client:
        options = {"members": members, "address": members[number], "secret_file": secret_file}
        return programs.open(f"m{number}", **options)

    second = open_member(1)
    without_quorum = second.get_raft_status()
    assert (without_quorum.node_id, without_quorum.leader_id) == (2, 0)
    open_member(0)
    open_member(2).put("key", "value", timeout_s=30)
    assert second.get_raft_status(3).node_id == 3
    assert second.get_raft_status().node_id == 2


def test_a_store_grows_from_one_machine_to_three_while_an_old_worker_runs(
    programs: Programs, members: list[str], secret_file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    old = programs.open("m1")
    old.put("key", "value")
    lock = old.lock("job", ttl_s=120).acquire()
    assert lock is not None
    monkeypatch.setenv("METASTORE_MEMBERS", ",".join(members))
    monkeypatch.setenv("METASTORE_SECRET_FILE", str(secret_file))
    stores = []
    for number in (0, 2, 1):  # the machine with the data is neither the first to start, nor listed
        monkeypatch.setenv("METASTORE_ADDRESS", members[number])
        stores.append(programs.open(f"m{number}"))
    eventually("three voters", lambda: voters_count(old) == 3)
    assert not stores[0].lock("job").acquire(timeout_s=0)
    lock.check()
    lock.release()
    old.close()
    stores.pop().close()
    stop_node(programs.root / "m1")
    assert [store.get("key").text for store in stores] == ["value", "value"]


def test_a_process_that_cannot_read_the_secret_works_through_its_own_node(
    programs: Programs, members: list[str], secret_file: Path
) -> None:
    options = {"members": members[:2], "secret_file": secret_file}
    leader = programs.open("leader", address=members[0], **options)
    programs.open(address=members[1], **options)
    eventually("two voters", lambda: voters_count(leader) == 2)
    assert programs.command("transfer", 1, name="leader").returncode == 0
    secret_file.unlink()  # the nodes keep what they have read
    store = programs.open()
    store.put("key", "value")
    assert store.get("key").text == "value"
    assert leader.admin.status()[1].state == "leader"
    assert programs.command("put", "other", "value").returncode == 0


def test_a_store_without_an_address_has_no_other_members(
    programs: Programs, members: list[str], secret_file: Path
) -> None:
    store = programs.open()
    assert "no network address" in programs.command("member", "add", 2, members[1]).stderr
    programs.open(address=members[0], secret_file=secret_file)
    programs.open("other", address=members[1], join=members[0], secret_file=secret_file)
    eventually("two voters", lambda: voters_count(store) == 2)
    with pytest.raises(metastore.SettingsInvalid, match="has other members"):
        programs.open(address="")
    store.put("key", "value")


def test_a_command_says_that_a_member_is_stopped(
    programs: Programs, members: list[str], secret_file: Path
) -> None:
    programs.open(members=members, address=members[0], secret_file=secret_file).close()
    stop_node(programs.folder)
    done = programs.command("--timeout", "0.2", "get", "key")
    assert "is stopped" in done.stderr


def test_a_member_is_started_again_although_its_user_makes_no_call(
    programs: Programs, members: list[str], secret_file: Path
) -> None:
    programs.open(members=members, address=members[0], secret_file=secret_file)
    killed = node_of(programs.folder)
    killed.kill()
    eventually("another node runs", lambda: node_of(programs.folder) != killed)


def test_a_machine_that_is_no_member_starts_nothing(programs: Programs, secret_file: Path) -> None:
    store = programs.open(members=["198.51.100.1", "198.51.100.2"], secret_file=secret_file)
    with pytest.raises(metastore.Unavailable):
        store.get("key", timeout_s=0.1)
    assert not programs.folder.exists()


def test_a_machine_with_data_does_not_become_a_client_unnoticed(
    programs: Programs, secret_file: Path
) -> None:
    programs.open()
    with pytest.raises(metastore.NodeStopped, match="no member has the name or an address"):
        programs.open(members=["198.51.100.1", "198.51.100.2"], secret_file=secret_file)


def test_open_warns_if_it_replaces_the_secret(programs: Programs, secret_file: Path) -> None:
    programs.open(address=free_address())
    with pytest.warns(UserWarning, match="tokens.*data/secret"):
        programs.open(secret_file=secret_file)


def test_members_need_a_common_secret(programs: Programs, members: list[str]) -> None:
    with pytest.raises(metastore.SettingsInvalid, match="the same file on all machines"):
        programs.open(members=members, address=members[0])
    assert not (programs.folder / files.DATA).exists()


def test_a_node_that_cannot_use_its_new_address_returns_to_the_old_one(
    programs: Programs, members: list[str], secret_file: Path
) -> None:
    programs.open(address=members[0], secret_file=secret_file).close()
    taken = socket.create_server(("127.0.0.1", parse_node_address(members[1]).ports[0]))
    with taken, pytest.raises(metastore.BindFailed, match="in use"):
        programs.open(address=members[1])
    with metastore.Client(members[0], secret_file=secret_file, timeout_s=30) as client:
        client.put("key", "value")


def empty(folder: Path) -> None:
    shutil.rmtree(folder / files.DATA)
    for child in folder.iterdir():
        child.unlink(missing_ok=True)


def error_of(store: metastore.Client) -> str:
    with pytest.raises(metastore.Unavailable) as raised:
        store.get("owner", timeout_s=0.6)
    return str(raised.value)


def test_a_user_starts_an_emptied_member_with_its_settings(
    programs: Programs, members: list[str], secret_file: Path
) -> None:
    programs.open(members=members, address=members[0], secret_file=secret_file).close()
    programs.open()
    before = files.read_last_start(programs.folder)
    empty(programs.folder)
    eventually("the node is back", (programs.folder / files.LAST_START).exists)
    assert files.read_last_start(programs.folder) == before


def test_a_refused_node_stays_out_until_its_folder_is_emptied(
    programs: Programs, members: list[str], secret_file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (programs.root / "settings.toml").touch()  # could name members, but does not
    monkeypatch.setenv("METASTORE_CONFIG", str(programs.root / "settings.toml"))

    def open_member(number: int) -> metastore.Client:
        options = {"members": members, "address": members[number], "secret_file": secret_file}
        return programs.open(f"m{number}", **options)

    for name in ("m0", "m1"):
        with programs.open(name, secret_file=secret_file) as store:
            store.put("owner", name)
    first = open_member(0)
    eventually("it says for whom it waits", lambda: members[2] in error_of(first))
    assert open_member(2).get("owner").text == "m0"
    old_worker = programs.open("m1")
    lock = old_worker.lock("job", ttl_s=3600).acquire()
    assert lock is not None
    second = open_member(1)
    eventually("the lock of the refused store is lost", lambda: not lock.is_held)
    eventually("calls raise the cause", lambda: "has its own data" in error_of(second))
    with pytest.raises(metastore.NodeStopped, match="has its own data"):
        open_member(1)
    with programs.open("m1") as alone:
        assert alone.get("owner").text == "m1"
        assert "has its own data" in error_of(second)
    stop_node(programs.root / "m1")
    shutil.rmtree(programs.root / "m1" / files.DATA)
    assert second.get("owner").text == "m0"


def test_the_program_of_a_removed_member_stops_using_the_other_members(
    programs: Programs, members: list[str], secret_file: Path
) -> None:
    stores = {
        name: programs.open(name, members=members, address=address, secret_file=secret_file)
        for name, address in zip("abc", members, strict=True)
    }
    for store in stores.values():
        store.put("owner", "cluster", timeout_s=30)
    name = next(name for name in stores if stores[name].get_raft_status().state == "follower")
    removed = stores[name]
    lock = removed.lock("job", ttl_s=3600).acquire()
    assert lock is not None
    removed.admin.member_remove(removed.get_raft_status().node_id)
    eventually("the lock is lost", lambda: not lock.is_held)

    def is_out() -> bool:
        try:
            removed.get("owner", timeout_s=0.6)
        except metastore.Unavailable as error:
            return files.REFUSAL in str(error)
        return False

    eventually("calls raise the cause", is_out)
    shutil.rmtree(programs.root / name / files.DATA)
    assert removed.get("owner", timeout_s=30).text == "cluster"


def test_a_store_that_cannot_join_keeps_its_settings(
    programs: Programs, members: list[str]
) -> None:
    store = programs.open(address=members[0])
    store.put("key", "value")
    with pytest.raises(metastore.SettingsInvalid, match="has its own store"):
        programs.open(join=members[1])
    assert store.get("key") == programs.open().get("key")


def test_a_restored_folder_grows(programs: Programs, members: list[str], secret_file: Path) -> None:
    programs.open().put("key", "value")
    programs.command("backup", "file")
    programs.command("restore", "file", name="m0")
    for number in (0, 1):
        options = {"members": members, "address": members[number], "secret_file": secret_file}
        store = programs.open(f"m{number}", **options)
    assert store.get("key").text == "value"


def test_the_copy_of_a_stopped_member_does_not_take_its_place(
    programs: Programs, members: list[str], secret_file: Path
) -> None:
    programs.open(members=members, address=members[0], secret_file=secret_file).close()
    stop_node(programs.folder)
    shutil.copytree(programs.folder, programs.root / "copy")
    with pytest.raises(metastore.NodeStopped, match="is a copy of the member in"):
        programs.open("copy")
    programs.folder.rename(programs.root / "old")
    programs.open("copy")


def test_a_folder_is_recovered_while_its_program_runs(
    programs: Programs, members: list[str], secret_file: Path
) -> None:
    options = {"members": members[:2], "secret_file": secret_file}
    store = programs.open(address=members[0], **options)
    programs.open("lost", address=members[1], **options).close()
    store.put("key", "value")
    stop_node(programs.root / "lost")
    assert programs.command("recover", "--node-id", "1", "--yes").returncode == 0
    assert store.get("key").text == "value"
