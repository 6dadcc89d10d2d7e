"""`metastore.open` with `members`: the same program on several machines, which are folders here."""

import socket
from pathlib import Path

import pytest
from node_processes import eventually
from opened_folders import Programs, node_of, nodes_below

import metastore
from metastore.cli.folder import stop_node
from metastore.embedded import files
from metastore.testing.ports import free_ports
from metastore.transport.addresses import parse_node_address
from metastore.transport.encryption.secret import create_secret_file


@pytest.fixture
def members() -> list[str]:
    return ["127.0.0.1:" + "+".join(map(str, free_ports(4))) for _ in range(3)]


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

    # A sole node that lost its user later has stopped, so the members had time to do so.
    programs.open("sole").close()
    eventually("the sole node has stopped", lambda: not nodes_below(programs.root / "sole"))
    assert len(nodes_below(programs.root)) == 3

    assert programs.command("stop", name="m0").returncode == 0
    assert programs.command("get", "key", name="m0").stdout == "value\n"
    assert len(nodes_below(programs.root)) == 2
    assert programs.open("m0").get("key").text == "value"  # with the remembered settings


@pytest.mark.filterwarnings("ignore:the secret")
def test_a_store_grows_from_one_machine_to_three_while_an_old_worker_runs(
    programs: Programs, members: list[str], secret_file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    old = programs.open("m1")
    old.put("key", "value")
    monkeypatch.setenv("METASTORE_MEMBERS", ",".join(members))
    monkeypatch.setenv("METASTORE_SECRET_FILE", str(secret_file))
    stores = []
    for number in (0, 2, 1):  # the machine with the data is neither the first to start, nor listed
        monkeypatch.setenv("METASTORE_ADDRESS", members[number])
        stores.append(programs.open(f"m{number}"))
    eventually("three voters", lambda: voters_count(old) == 3)
    old.close()
    stores.pop().close()
    stop_node(programs.root / "m1")
    assert [store.get("key").text for store in stores] == ["value", "value"]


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


@pytest.mark.filterwarnings("ignore:the secret")
def test_a_machine_with_data_does_not_become_a_client_unnoticed(
    programs: Programs, secret_file: Path
) -> None:
    programs.open()
    with pytest.raises(metastore.NodeStopped, match="no member has the name or an address"):
        programs.open(members=["198.51.100.1", "198.51.100.2"], secret_file=secret_file)


def test_open_warns_if_it_replaces_the_secret(programs: Programs, secret_file: Path) -> None:
    programs.open()
    with pytest.warns(UserWarning, match="tokens stop working.*data/secret"):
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
