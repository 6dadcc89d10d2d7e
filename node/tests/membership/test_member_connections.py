"""The sockets follow the member list: it decides which members are dialled, accepted and shown."""

from collections.abc import Collection, Mapping, Sequence
from typing import Any

from metastore.node.member_record import MemberRecord, first_membership
from metastore.node.membership.address_book import AddressBook
from metastore.node.membership.own_membership import OwnMembership
from metastore.node.runtime.effects import Outbox
from metastore.node.runtime.member_connections import MemberConnections
from metastore.transport.peers.peer_header import BootstrapId
from metastore.transport.protocol.member_ops import MemberInfo


class Recorded:
    """Replaces peers, receiver, outbox and snapshots, and records the data that they get about the
    members.
    """

    def __init__(self) -> None:
        self.dialled: Mapping[int, Sequence[str]] = {}
        self.let_in: list[tuple[Mapping[int, int], Collection[int]]] = []
        self.shown: list[Sequence[MemberInfo]] = []
        self.bootstraps: list[BootstrapId | None] = []
        self.snapshot_directories: Mapping[int, int] = {}

    @property
    def peers(self) -> Recorded:
        return self

    @property
    def sender(self) -> Recorded:
        return self

    def set_bootstrap(self, bootstrap: BootstrapId | None) -> None:
        self.bootstraps.append(bootstrap)

    @property
    def receiver(self) -> Recorded:
        return self

    def set_members(self, *reported: Any) -> None:
        *addresses, directories, removed = reported
        if addresses:
            (self.dialled,) = addresses
        self.let_in.append((directories, removed))

    def set_directories(self, directories: Mapping[int, int]) -> None:
        self.snapshot_directories = directories

    def show(self, members: Sequence[MemberInfo]) -> None:
        self.shown.append(members)


def record(node_id: int, role: str = "voter", directory_id: int = 0) -> MemberRecord:
    places = [f"tcp://h{node_id}:{place}" for place in range(1, 5)]
    peer, client, status, snapshot = places
    return MemberRecord(node_id, role, peer, client, status, snapshot, directory_id)


def following(own_id: int, recorded: Any) -> MemberConnections:
    address_book = AddressBook(OwnMembership(own_id, first_membership([], 0)), (), {})
    return MemberConnections(address_book, recorded, Outbox().fence, recorded.show)


MEMBERS = first_membership([record(1), record(2, directory_id=77), record(3)], 1)


def test_a_new_member_list_is_passed_to_all_sockets_and_to_the_status() -> None:
    reported = Recorded()
    following(1, reported).follow(MEMBERS)
    assert reported.dialled == {2: ["tcp://h2:1"], 3: ["tcp://h3:1"]}
    # The sockets for peers and for snapshots must accept and refuse the same nodes.
    assert reported.let_in == [({2: 77, 3: 0}, frozenset())] * 2
    assert reported.bootstraps == [MEMBERS.bootstrap] * 3  # peers, and both directions of snapshots
    assert reported.shown == [MEMBERS.infos()]


def test_a_removed_member_is_neither_dialled_nor_accepted() -> None:
    reported = Recorded()
    follower = following(1, reported)
    follower.follow(MEMBERS)
    without = first_membership([record(1), record(2, directory_id=77)], 1)
    follower.follow(without.changed(without.configuration, removed=[3], index=9))
    assert set(reported.dialled) == {2}
    assert reported.let_in[-2:] == [({2: 77}, {3})] * 2


def test_a_joining_node_uses_the_members_from_the_leader_until_its_own_list_is_newer() -> None:
    reported = Recorded()
    joiner = following(4, reported)
    joiner.on_leader_members(MEMBERS.infos(), 1)
    assert set(reported.dialled) == {1, 2, 3}
    assert reported.bootstraps == [None, None], "a node without a log must report no bootstrap"
    assert reported.let_in == [({1: 0, 2: 77, 3: 0}, frozenset())] * 2
    assert reported.shown == [], "the status must show only the node's own member list"
    later = first_membership([record(1), record(4)], 12)
    joiner.follow(later)
    assert set(reported.dialled) == {1}


def test_snapshots_are_addressed_to_the_directories_of_the_own_list() -> None:
    reported = Recorded()
    connections = following(1, reported)
    connections.follow(MEMBERS)
    connections.on_leader_members(first_membership([record(2, directory_id=78)], 9).infos(), 9)
    assert reported.snapshot_directories[2] == 77
