"""The addresses to which a node connects, the members that it accepts, and the addresses that it
shows to clients.
"""

import pytest
from msgspec.structs import replace

from metastore.node.member_record import MemberRecord, Membership, first_membership
from metastore.node.membership.address_book import AddressBook, own_record
from metastore.node.membership.own_membership import OwnMembership
from metastore.node.raft.model import ConfigurationState
from metastore.node.settings.sources import load
from metastore.node.settings.values import ListedMember
from metastore.node.storage.identity import Identity
from metastore.node.tests.membership.member_records import join
from metastore.transport.peers.peer_header import RESTORED_DIRECTORY_ID_MAX
from metastore.transport.protocol.member_ops import JoinRequest, MemberInfo
from metastore.transport.protocol.versions import CLUSTER_VERSION_MAX


def record(node_id: int, role: str = "voter", place: str = "here") -> MemberRecord:
    addresses = [f"tcp://{place}:{node_id}{socket}" for socket in range(4)]
    return MemberRecord(node_id, role, *addresses)


THREE = first_membership([record(1), record(2), record(3)], index=1)


def test_recorded_peer_addresses_are_tried_before_configured_ones() -> None:
    address_book = AddressBook(
        OwnMembership(1, THREE), [record(2, place="moved"), record(3)], dial={}
    )
    assert address_book.peer_addresses() == {
        2: ["tcp://here:20", "tcp://moved:20"],
        3: ["tcp://here:30"],
    }


def test_a_configured_address_that_another_member_has_is_not_tried() -> None:
    shifted = [replace(record(3), node_id=2), replace(record(1), node_id=3)]
    addresses = AddressBook(OwnMembership(1, THREE), shifted, dial={}).peer_addresses()
    assert addresses == {2: ["tcp://here:20"], 3: ["tcp://here:30"]}


def test_a_dial_setting_replaces_all_other_addresses_of_a_peer() -> None:
    address_book = AddressBook(
        OwnMembership(1, THREE), [record(2, place="moved")], dial={2: "tcp://tunnel:1"}
    )
    assert address_book.peer_addresses()[2] == ["tcp://tunnel:1"]


def test_members_without_an_address_are_found_unless_the_settings_name_it() -> None:
    restored = first_membership(
        [MemberRecord(n, "voter", "", "", "", "") for n in (1, 2, 3)], index=1
    )
    assert AddressBook(OwnMembership(1, restored), [], dial={}).without_address() == [2, 3]
    assert (
        AddressBook(
            OwnMembership(1, restored), [record(2)], dial={3: "tcp://tunnel:1"}
        ).without_address()
        == []
    )


def test_clients_get_the_addresses_from_the_settings_for_a_member_without_any() -> None:
    restored = first_membership(
        [record(1), *(MemberRecord(n, "voter", "", "", "", "") for n in (2, 3))], index=1
    )
    hints = [record(1, place="moved"), record(2)]
    assert AddressBook(OwnMembership(1, restored), hints, dial={}).shown_to_clients() == [
        (1, record(1).client, record(1).status),
        (2, record(2).client, record(2).status),
        (3, "", ""),
    ]


def test_nodes_that_only_the_settings_list_are_not_peers() -> None:
    address_book = AddressBook(OwnMembership(1, THREE), [record(4)], dial={5: "tcp://tunnel:1"})
    assert set(address_book.peer_addresses()) == set(address_book.directories()) == {2, 3}


def test_a_member_that_has_not_joined_is_neither_dialled_nor_accepted() -> None:
    awaited = replace(THREE, configuration=ConfigurationState(voters=(1, 2)))
    address_book = AddressBook(OwnMembership(1, awaited), [], dial={})
    assert set(address_book.peer_addresses()) == set(address_book.directories()) == {2}


def test_the_expected_data_directory_of_each_peer_comes_from_the_record() -> None:
    membership = THREE.changed(
        THREE.configuration, put=[replace(record(2), directory_id=77)], index=5
    )
    assert AddressBook(OwnMembership(1, membership), [], dial={}).directories() == {2: 77, 3: 0}


def test_a_node_without_a_record_uses_the_members_that_the_leader_reported() -> None:
    address_book = AddressBook(OwnMembership(4, Membership()), [], dial={})
    assert address_book.peer_addresses() == {}
    reported = first_membership([record(1), record(2)], index=1).infos()
    own = MemberInfo(4, "voter", "joining", *record(4).addresses, 9, 0, "", "", "")
    awaited = MemberInfo(5, "voter", "awaited", *record(5).addresses, 0, 0, "", "", "")
    address_book.note_leader_members([*reported, own, awaited], 1)
    assert set(address_book.peer_addresses()) == {1, 2}
    address_book.own.follow(THREE)
    assert set(address_book.peer_addresses()) == {1, 2, 3}


def test_a_newer_member_list_from_the_leader_overrides_an_old_record() -> None:
    """The leader may have joined, or its disk may have been replaced, while this node was down."""
    address_book = AddressBook(OwnMembership(1, THREE), [], dial={})
    replaced = replace(record(3), directory_id=33)
    newer = THREE.changed(
        ConfigurationState(voters=(1, 2, 3, 4)), put=[replaced, record(4)], index=9
    )
    address_book.note_leader_members(newer.infos(), 9)
    assert set(address_book.peer_addresses()) == {2, 3, 4}
    assert address_book.directories()[3] == 33
    address_book.own.follow(newer.changed(newer.configuration, put=[record(3)], index=10))
    assert address_book.directories()[3] == 0


def test_the_list_of_client_addresses_leaves_out_the_node_itself() -> None:
    address_book = AddressBook(
        OwnMembership(1, THREE), [record(1), record(2, place="moved")], dial={}
    )
    assert address_book.client_addresses() == ["tcp://here:21", "tcp://here:31", "tcp://moved:21"]


def test_the_own_record_of_a_node_contains_its_settings_and_bound_addresses() -> None:
    named = ["--name", "alpha", "--etcd-advertise", "http://h:1,https://h:2"]
    settings = load(["--node-id", "4", "--data-dir", "d", "--role", "voter", *named], {})
    own = own_record(settings, ("tcp://d:1", "tcp://d:2", "tcp://d:3", "tcp://d:4"), 99)
    assert own == MemberRecord(
        4,
        "voter",
        "tcp://d:1",
        "tcp://d:2",
        "tcp://d:3",
        "tcp://d:4",
        99,
        0,
        "alpha",
        "http://h:1,https://h:2",
        version_max=CLUSTER_VERSION_MAX,
    )


def test_a_reported_new_address_is_dialled_first_until_the_record_changes() -> None:
    known = replace(record(2), directory_id=77)
    membership = first_membership([record(1), known], index=1)
    address_book = AddressBook(OwnMembership(1, membership), [], dial={})
    addresses = ("tcp://new:1", "tcp://new:4")
    assert address_book.note_move(2, 77, *addresses)
    assert not address_book.note_move(2, 77, *addresses), "a known address is not a move"
    assert address_book.peer_addresses() == {2: ["tcp://new:1", known.peer]}

    moved = replace(known, peer="tcp://newer:1")
    address_book.own.follow(membership.changed(membership.configuration, put=[moved], index=2))
    assert address_book.peer_addresses() == {2: ["tcp://newer:1"]}


@pytest.mark.parametrize(
    ("in_use", "expected"),
    [
        ("reported", "reported"),
        ("here", "here"),
        ("configured", "configured"),
        ("proxy", "reported"),
    ],
)
def test_a_snapshot_goes_where_the_raft_messages_go(in_use: str, expected: str) -> None:
    address_book = AddressBook(OwnMembership(1, THREE), [record(2, place="configured")], dial={})
    reported = record(2, place="reported")
    address_book.note_move(2, 77, reported.peer, reported.snapshot)
    found = address_book.snapshot_address_or_none(2, record(2, place=in_use).peer)
    assert found == record(2, place=expected).snapshot


def test_a_snapshot_goes_to_a_location_that_only_the_list_of_the_last_leader_has() -> None:
    address_book, moved = AddressBook(OwnMembership(1, THREE), [], dial={}), record(2, place="new")
    newer = THREE.changed(THREE.configuration, put=[moved], index=2)
    address_book.note_leader_members(newer.infos(), newer.index)
    assert address_book.snapshot_address_or_none(2, moved.peer) == moved.snapshot


@pytest.mark.parametrize(("node_id", "place"), [(2, "newest"), (2, "here"), (4, "newest")])
def test_a_move_also_outranks_the_list_of_the_last_leader(node_id: int, place: str) -> None:
    address_book = AddressBook(OwnMembership(1, THREE), [], dial={})
    voters = ConfigurationState(voters=(1, 2, 3, 4))
    newer = THREE.changed(voters, put=[record(2, place="new"), record(4)], index=2)
    address_book.note_leader_members(newer.infos(), newer.index)
    moved = record(node_id, place=place)
    assert address_book.note_move(node_id, 77, moved.peer, moved.snapshot)
    assert address_book.peer_addresses()[node_id][0] == moved.peer


def test_a_restored_member_can_move_before_the_list_has_its_directory() -> None:
    address_book = AddressBook(OwnMembership(1, THREE), [], dial={})
    assert address_book.note_move(2, RESTORED_DIRECTORY_ID_MAX, "tcp://new:1", "tcp://new:4")
    assert address_book.peer_addresses()[2][0] == "tcp://new:1"


def test_a_reported_move_without_the_recorded_data_directory_is_ignored() -> None:
    members = [record(1), record(2), replace(record(3), directory_id=77)]
    address_book = AddressBook(OwnMembership(1, first_membership(members, index=1)), [], dial={})
    for node_id, directory_id in ((2, RESTORED_DIRECTORY_ID_MAX + 1), (3, 0), (3, 78), (4, 77)):
        assert not address_book.note_move(node_id, directory_id, "tcp://new:1", "tcp://new:4")


def voter(node_id: int, directory_id: int, index: int) -> JoinRequest:
    request = join(node_id, directory_id=directory_id, bootstrap=THREE.bootstrap)
    return replace(request, voter_index=index)


def test_a_voter_of_a_newer_list_is_a_peer_until_the_node_has_a_list_that_is_as_new() -> None:
    address_book = AddressBook(OwnMembership(1, THREE), [], dial={})
    assert address_book.note_voter(voter(3, 33, index=12))
    assert address_book.note_voter(fourth := voter(4, 44, index=9))
    assert not address_book.note_voter(fourth), "a repeated request is not news"
    assert not address_book.note_voter(voter(3, 30, index=5)), "this directory was replaced"
    assert address_book.directories() == {2: 0, 3: 33, 4: 44}
    assert address_book.peer_addresses()[4] == [fourth.peer]
    address_book.own.follow(replace(THREE, index=9))
    assert address_book.directories() == {2: 0, 3: 33}
    address_book.note_leader_members(THREE.infos(), 12)
    assert address_book.directories() == {2: 0, 3: 0}


def test_the_list_of_a_leader_ends_every_claim_to_be_a_newer_voter() -> None:
    address_book = AddressBook(OwnMembership(1, THREE), [], dial={})
    assert address_book.note_voter(voter(3, 33, index=1 << 62))
    address_book.note_leader_members(THREE.infos(), THREE.index)
    assert address_book.directories() == {2: 0, 3: 0}


@pytest.mark.parametrize(
    "sent",
    [
        voter(4, 44, index=0),
        voter(4, 44, index=7),
        replace(voter(4, 44, index=9), bootstrap=None),
        replace(voter(4, 44, index=9), bootstrap=THREE.bootstrap._replace(origin=5)),
    ],
)
def test_a_voter_of_an_older_list_or_of_another_bootstrap_is_not_a_peer(sent: JoinRequest) -> None:
    address_book = AddressBook(OwnMembership(1, THREE, replace(THREE, index=7)), [], dial={})
    assert not address_book.note_voter(sent)
    assert set(address_book.directories()) == {2, 3}


@pytest.mark.parametrize(
    ("own_seal", "seal", "is_peer"), [(5, 5, True), (0, 5, True), (5, 6, False), (5, 0, False)]
)
def test_a_voter_must_have_the_seal_of_this_node_once_there_is_one(
    own_seal: int, seal: int, is_peer: bool
) -> None:
    own = replace(THREE, bootstrap=THREE.bootstrap._replace(seal=own_seal))
    sent = replace(voter(4, 44, index=9), bootstrap=THREE.bootstrap._replace(seal=seal))
    assert AddressBook(OwnMembership(1, own), [], dial={}).note_voter(sent) is is_peer


@pytest.mark.parametrize(
    ("role", "directory_id", "index"), [("voter", 22, 7), ("voter", 23, 0), ("learner", 22, 0)]
)
def test_only_the_listed_directory_of_a_voter_reports_its_list(
    role: str, directory_id: int, index: int
) -> None:
    listed = first_membership([record(1), replace(record(2, role), directory_id=22)], index=7)
    identity = Identity(1, 2, "memory", directory_id=directory_id, joined=listed.bootstrap)
    assert OwnMembership(2, listed, identity=identity).voter_index == index


@pytest.mark.parametrize(("directory_id", "is_sole"), [(11, True), (12, False)])
def test_a_later_disk_of_a_sole_voter_is_not_that_voter(directory_id: int, is_sole: bool) -> None:
    listed = first_membership([replace(record(1), directory_id=11)], index=7)
    identity = Identity(1, 1, "memory", directory_id=directory_id, joined=listed.bootstrap)
    assert OwnMembership(1, listed, identity=identity).is_sole_voter is is_sole


def test_an_initial_member_does_not_count_as_the_directory_that_replaced_it() -> None:
    """A directory that has missed its bootstrap can be admitted again, and replays that time."""
    first, second = (replace(record(3), directory_id=(1 << 60) + n) for n in (1, 2))
    initial = first_membership([record(1), record(2), first], index=1)
    identity = Identity(1, 3, "memory", has_log=True, directory_id=first.directory_id)
    own = OwnMembership(3, initial, identity=identity)
    assert not own.is_before_own_entry
    own.follow(initial.changed(initial.configuration, put=[second], index=5))
    assert own.is_before_own_entry
    assert own.voter_index == 0
    assert own.log_bootstrap == initial.bootstrap
    own.follow(initial.changed(initial.configuration, put=[first], index=9))
    assert own.voter_index == 9


def test_neither_a_moved_nor_a_removed_member_counts_as_not_yet_joined() -> None:
    listed = [ListedMember(n, *record(n).addresses, "voter") for n in (1, 2, 3, 4)]
    moved = first_membership([record(1), record(2), record(3, place="moved")], index=1)
    assert OwnMembership(1, THREE).not_yet_joined(listed) == listed[3:]
    assert OwnMembership(1, replace(THREE, removed=(4,))).not_yet_joined(listed) == []
    assert OwnMembership(1, moved).not_yet_joined(listed[:3]) == []
