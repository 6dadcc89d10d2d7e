"""The command line of a node, and the settings that a user cannot change."""

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from metastore.testing.node_command import (
    Place,
    arguments_of,
    check_node_ids,
    checked_settings,
    command_of,
    new_place,
)


@pytest.fixture
def places() -> Iterator[dict[int, Place]]:
    with ExitStack() as stack:
        made = {n: new_place(n) for n in (1, 2)}
        made[3] = new_place(3, "learner", bootstraps=False)
        for place in made.values():
            stack.callback(place.held.close)
        yield made


def values_of(command: list[str], flag: str) -> list[str]:
    return [command[at + 1] for at, word in enumerate(command) if word == flag]


def test_the_command_of_an_initial_member_contains_the_addresses_of_all_initial_members(
    places: dict[int, Place],
) -> None:
    command = command_of(places[1], places, {}, {})
    own, other = places[1].node_address(), places[2].node_address()
    assert values_of(command, "--members") == [f"1={own},2={other}"]
    assert values_of(command, "--listen") == values_of(command, "--address") == [own]
    assert values_of(command, "--join") == values_of(command, "--dial") == []


def test_the_command_of_a_joining_node_contains_the_other_nodes_and_its_role(
    places: dict[int, Place],
) -> None:
    command = command_of(places[3], places, {}, {})
    asked = ",".join(places[n].node_address() for n in (1, 2))
    assert values_of(command, "--join") == [asked]
    assert values_of(command, "--role") == ["learner"]
    assert values_of(command, "--members") == []


def test_the_command_of_a_node_behind_links_contains_the_ports_of_the_links(
    places: dict[int, Place],
) -> None:
    command = command_of(places[1], places, {1: {"client": 5, "snapshot": 6}}, {2: 7})
    ports = places[1].ports
    assert values_of(command, "--listen") == [places[1].node_address()]
    assert values_of(command, "--address") == [f"127.0.0.1:{ports['peer']}+5+{ports['status']}+6"]
    assert values_of(command, "--dial") == ["2=tcp://127.0.0.1:7"]


def test_settings_become_flags() -> None:
    settings = {"quota_bytes": 5, "insecure": True, "etcd_metrics": ["a", "b"]}
    flags = "--quota-bytes 5 --insecure true --etcd-metrics a --etcd-metrics b"
    assert arguments_of(settings) == flags.split()


@pytest.mark.parametrize(
    ("name", "reported"),
    [
        ("engine", r"the cluster itself sees to it \(engine\)"),
        ("members", "the number of nodes"),
        ("listen", "the ports it finds"),
        ("secret_file", "secret"),
        ("quota-bytes", "write 'quota_bytes'"),
    ],
)
def test_settings_that_the_cluster_controls_are_refused_with_advice(
    name: str, reported: str
) -> None:
    with pytest.raises(ValueError, match=f"setting '{name}': .*{reported}"):
        checked_settings({name: "x"})


def test_an_unknown_node_id_is_refused_with_the_existing_node_ids() -> None:
    check_node_ids([1, 3], [1, 3])
    with pytest.raises(ValueError, match="there is no node 2; this cluster has 1, 3"):
        check_node_ids([1, 2], [3, 1])


def test_the_files_in_settings_do_not_depend_on_a_later_working_directory() -> None:
    settings = checked_settings({"etcd_cert_file": "cert.pem", "sync": "never"})
    assert settings == {"etcd_cert_file": Path.cwd() / "cert.pem", "sync": "never"}
