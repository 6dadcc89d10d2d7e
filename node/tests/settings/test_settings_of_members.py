"""Settings for bootstrap or joining a cluster, advertised addresses, and keys.

test_settings.py tests single values and the sources of settings.
"""

from pathlib import Path

import pytest

from metastore.node.settings.checks import with_node_id
from metastore.node.settings.schema import NodeSettingsInvalid, Settings
from metastore.node.settings.sources import load
from metastore.node.settings.values import ListedMember

REQUIRED = ["--node-id", "1", "--data-dir", "data"]
JOIN = ["--join", "tcp://127.0.0.1:8002"]
KEYS = ["--secret-file", "secret"]
TLS = ("--insecure", "--etcd-cert-file", "c", "--etcd-key-file", "k")
MEMBERS = [f"{n}=127.0.0.1:70{n}1" for n in (1, 2, 3)]


def flags(*more: str) -> Settings:
    return load([*REQUIRED, *more], {})


def listed(*members: str) -> list[str]:
    return ["--members", ",".join(members)]


def refusal(*more: str) -> NodeSettingsInvalid:
    with pytest.raises(NodeSettingsInvalid) as caught:
        flags(*more)
    return caught.value


def test_the_addresses_to_join_are_the_same_from_every_source(tmp_path: Path) -> None:
    expected = ("tcp://localhost:2", "tcp://127.0.0.1:3")  # the client sockets
    file = tmp_path / "node.toml"
    file.write_text('join = ["tcp://localhost:1", "tcp://127.0.0.1:2"]\n')
    assert flags("--join", "tcp://localhost:1, tcp://127.0.0.1:2").join == expected
    assert (
        flags("--join", "tcp://localhost:1", "--join", "tcp://127.0.0.1:2,tcp://localhost:1").join
        == expected
    )
    assert (
        load(REQUIRED, {"METASTORE_JOIN": "tcp://localhost:1,tcp://127.0.0.1:2"}).join == expected
    )
    assert load([*REQUIRED, "--config", str(file)], {}).join == expected
    assert flags("--join", "").join == ()


def test_a_joining_node_has_no_initial_members_and_needs_no_member_list() -> None:
    joining = flags(*JOIN, "--role", "learner")
    assert joining.initial_members == ()
    assert [(member.node_id, member.role) for member in joining.members] == [(1, "learner")]
    hints = flags(*JOIN, *listed(*MEMBERS))
    assert [member.node_id for member in hints.members] == [1, 2, 3]
    assert hints.initial_members == ()


def test_a_node_that_joins_may_have_a_list_without_itself(tmp_path: Path) -> None:
    """The list of the initial members, for example. It shows where other members may be."""
    joining = [*JOIN, *listed(*MEMBERS[1:]), "--data-dir", str(tmp_path)]
    assert [member.node_id for member in flags(*joining).members] == [1, 2, 3]


def test_the_id_in_the_data_directory_counts_more_than_the_place_in_the_list() -> None:
    settings = with_node_id(flags(*listed(*MEMBERS)), 3)
    assert (settings.node_id, [m.node_id for m in settings.members]) == (3, [3, 2, 1])


def test_a_node_that_does_not_join_bootstraps_a_cluster_of_the_listed_members() -> None:
    assert [m.node_id for m in flags(*listed(*MEMBERS)).initial_members] == [1, 2, 3]
    assert [m.node_id for m in flags().initial_members] == [1]


def test_the_member_list_contains_the_role_of_each_member() -> None:
    settings = flags(*listed(MEMBERS[0] + "/learner", MEMBERS[1], MEMBERS[2] + "/learner"))
    assert [member.role for member in settings.members] == ["learner", "voter", "learner"]
    assert settings.role == "learner"
    assert str(settings.members[2]) == MEMBERS[2] + "/learner"
    assert str(settings.members[1]) == MEMBERS[1]


@pytest.mark.parametrize(
    ("more", "key", "expected"),
    [
        (["--join", "tcp://*:7002"], "join", "not a wildcard"),
        (["--join", "tcp://host:0"], "join", "not a wildcard"),
        (["--join", "http://host:7001"], "join", "HOST or HOST:PORT"),
        (["--role", "leader"], "role", "one of voter, learner"),
        (["--role", "learner"], "role", "at least one voter in a new cluster, or join"),
        (listed(MEMBERS[0] + "/learner", MEMBERS[1] + "/learner"), "members", "at least one voter"),
        (listed(MEMBERS[0] + "/boss"), "members", "one of voter, learner"),
        (listed(MEMBERS[0] + "/voter/voter"), "members", "[ID=]ADDRESS[/ROLE]"),
        ([*listed(*MEMBERS), "--role", "learner"], "role", "voter, as in members"),
        (["--dial", "2"], "dial", "ID=ADDRESS"),
        (["--dial", "2=tcp://*:1"], "dial", "not a wildcard"),
        (["--dial", "two=tcp://a:1"], "dial", "from 1 to"),
        (["--connections-max", "0"], "connections_max", "from 1 to"),
        (["--listen", "*"], "listen", "or secret_file"),
    ],
)
def test_a_bad_value_is_refused_with_its_key_and_what_is_expected(
    more: list[str], key: str, expected: str
) -> None:
    error = refusal(*more)
    assert error.key == key
    assert expected in error.expected


@pytest.mark.parametrize("address", ["*", "0.0.0.0:7009", "[::]", "127.0.0.1:0", "h:1+2+*:3+4"])
@pytest.mark.parametrize("more", [JOIN, listed(*MEMBERS)])
def test_a_node_with_others_needs_an_address_that_they_can_reach(
    address: str, more: list[str]
) -> None:
    error = refusal(*more, "--insecure", "--listen", "127.0.0.1", "--address", address)
    assert (error.key, "that others can connect to" in error.expected) == ("address", True)


def test_a_node_cannot_join_a_cluster_on_other_machines_with_a_loopback_address() -> None:
    """The address would replace the one that `metastore member add` has recorded for the node."""
    remote = ["--join", "db1.example", "--listen", "127.0.0.1"]
    assert "that the nodes in join can connect to" in refusal(*remote).expected
    assert flags(*remote, "--address", "db4:9").own_member.peer == "tcp://db4:9"


def test_the_address_of_a_node_is_its_own_or_else_its_listed_or_else_its_bound_one() -> None:
    listen = ("--listen", "127.0.0.1:9")
    assert flags(*listed(*MEMBERS), *listen, "--address", "db.example").address == "db.example:7001"
    assert flags(*listed(*MEMBERS), *listen).address == "127.0.0.1:7011"
    assert flags(*JOIN, *listen).address == flags(*listen).address == "127.0.0.1:9"


def test_another_address_does_not_change_the_shared_list_of_initial_members() -> None:
    settings = flags(*listed(*MEMBERS), "--address", "127.0.0.1:9")
    assert [str(member) for member in settings.initial_members] == MEMBERS


def test_a_single_node_that_listens_on_all_interfaces_needs_an_address() -> None:
    assert "set --address" in refusal("--insecure", "--listen", "*").expected


def test_with_keys_any_address_may_be_bound() -> None:
    settings = flags(*KEYS, "--listen", "*", "--address", "db:1+5+6+7")
    assert settings.listen == "*:1+5+6+7"
    assert settings.secret_file == Path.cwd() / "secret"
    assert settings.insecure is False


def test_a_node_has_no_keys_by_default_or_with_empty_values() -> None:
    assert flags().secret_file is None
    assert flags("--secret-file", "").secret_file is None


def test_the_dial_setting_overrides_the_address_of_a_member(tmp_path: Path) -> None:
    file = tmp_path / "node.toml"
    file.write_text('dial = ["2=tcp://a:1", "3=tcp://b:1"]\n')
    expected = ((2, "tcp://a:1"), (3, "tcp://b:1"))
    assert load([*REQUIRED, "--config", str(file)], {}).dial == expected
    assert flags("--dial", "2=tcp://a:1", "--dial", "3=tcp://b:1").dial == expected
    assert load(REQUIRED, {"METASTORE_DIAL": "2=tcp://a:1 3=tcp://b:1"}).dial == expected


def test_a_member_is_a_voter_by_default() -> None:
    member = ListedMember(1, "tcp://a:1", "tcp://a:2", "tcp://a:3", "tcp://a:4")
    assert member.role == "voter"
    assert member.addresses == ("tcp://a:1", "tcp://a:2", "tcp://a:3", "tcp://a:4")


def test_the_name_of_a_node_is_optional_and_an_invalid_name_is_refused() -> None:
    assert (flags().name, flags("--name", "alpha").name) == ("", "alpha")
    for bad in ("a\nb", "n" * 301):
        with pytest.raises(NodeSettingsInvalid, match=r"name = .*printable"):
            flags("--name", bad)


def test_the_gateway_advertises_the_urls_on_which_it_listens_by_default() -> None:
    assert flags().etcd_advertise == ()
    listening = ("--etcd", "http://127.0.0.1:2379", "--etcd", "https://h:2380", *TLS)
    assert flags(*listening).etcd_advertise == ("http://127.0.0.1:2379", "https://h:2380")
    reported = flags(*listening, "--etcd-advertise", "http://lb:1,http://lb:2")
    assert reported.etcd_advertise == ("http://lb:1", "http://lb:2")


def test_a_gateway_that_listens_on_all_interfaces_is_advertised_with_the_host_of_the_node() -> None:
    everywhere = ("--etcd", "http://0.0.0.0:2379", "--etcd", "https://[::]:2380", *TLS)
    assert flags(*everywhere, "--address", "h1").etcd_advertise == (
        "http://h1:2379",
        "https://h1:2380",
    )
    local = flags(*everywhere, "--address", "[fe80::1]")
    assert local.etcd_advertise[0] == "http://[fe80::1]:2379"
    # An explicitly advertised address is used unchanged.
    assert flags("--etcd-advertise", "http://0.0.0.0:1").etcd_advertise == ("http://0.0.0.0:1",)


@pytest.mark.parametrize(
    ("url", "expected"),
    [("http://h+h:1", "is not a host name"), (f"http://{'h' * 250}:1,http://{'i' * 250}:1", "300")],
)
def test_advertised_urls_that_the_cluster_would_refuse_prevent_the_start(
    url: str, expected: str
) -> None:
    with pytest.raises(NodeSettingsInvalid, match=expected) as caught:
        flags("--etcd-advertise", url)
    assert caught.value.key == "etcd_advertise"
