"""Results of the calls about members. Decoding is strict, because operators act on these results.

All functions are pure.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from metastore.client.errors import WrongVersion
from metastore.transport.addresses import NodeAddress
from metastore.transport.protocol.member_ops import MemberInfo, MemberState, Role

_FIELDS = tuple(MemberInfo.__annotations__.values())


@dataclass(frozen=True, slots=True)
class Member:
    """One node of the cluster. `address` names it in endpoints and settings.

    role: "voter", "learner" (receives all data, does not vote) or "witness" (votes, has no data).
    state: "member", "joining" (a learner that will vote when it has caught up), "awaited" (has not
        joined yet) or "leaving" (votes until the current change is complete).
    peer, client, status, snapshot: its four sockets, in the format of ZeroMQ ("tcp://host:port").
    directory_id: the number of the data directory, or 0 if the node has not registered yet.
    priority: the Raft leadership moves to the voter with the highest priority.
    name: a name for people, or "" if the node has none.
    client_urls: the URLs of the etcd gateway of this node. Empty if the node has no gateway.
    peer_urls: its peer URLs as etcd's flags or clients gave them. Empty for other members.
    is_leader: whether the node is the Raft leader.
    """

    node_id: int
    role: str
    state: str
    peer: str
    client: str
    status: str
    snapshot: str
    directory_id: int
    priority: int
    name: str
    client_urls: tuple[str, ...]
    peer_urls: tuple[str, ...]
    is_leader: bool

    @property
    def address(self) -> str:
        """The address of the node, or "" for a restored member that has not started yet."""
        return str(NodeAddress(self.peer, self.client, self.status, self.snapshot))


@dataclass(frozen=True, slots=True)
class MemberList:
    """The members of the cluster. `leader_id` is 0 if the node that answered has no leader."""

    leader_id: int
    cluster_id: int
    members: tuple[Member, ...]


@dataclass(frozen=True, slots=True)
class LeaderMoved:
    leader_id: int


@dataclass(frozen=True, slots=True)
class ReplicaState:
    """The result of a comparison for one replica.

    verdict: "agrees", "differs", "silent" (has not answered), "undecided" (no majority has equal
        data) or "other format" (the node has another release).
    digest: a hash of the data. Empty if the replica has not answered, and all zeros if the node
        cannot read its own data.
    """

    node_id: int
    verdict: str
    digest: bytes


@dataclass(frozen=True, slots=True)
class ReplicaCheck:
    """The replicas, compared at the log entry `index`. The cluster automatically fences a replica
    that differs."""

    leader_id: int
    index: int
    replicas: tuple[ReplicaState, ...]

    @property
    def is_alike(self) -> bool:
        """True if all replicas that have answered have the same data."""
        return len({replica.digest for replica in self.replicas if replica.digest}) <= 1


def decode_check(result: Sequence[Any]) -> ReplicaCheck:
    """Returns the decoded result. Raises WrongVersion if the result cannot be decoded."""
    if tuple(map(type, result)) != (int, int, int, tuple):
        raise _unreadable()
    _, leader_id, index, rows = result
    for row in rows:
        if type(row) is not tuple or tuple(map(type, row)) != (int, str, bytes):
            raise _unreadable()
    return ReplicaCheck(leader_id, index, tuple(ReplicaState(*row) for row in rows))


def decode_members(result: Sequence[Any]) -> MemberList:
    """Returns the decoded result. Raises WrongVersion if the result cannot be decoded."""
    if tuple(map(type, result)) != (int, int, int, int, tuple):
        raise _unreadable()
    _, leader_id, cluster_id, _, infos = result
    members = tuple(_member(info, leader_id) for info in infos)
    return MemberList(leader_id, cluster_id, tuple(sorted(members, key=lambda m: m.node_id)))


def decode_leader_moved(result: Sequence[Any]) -> LeaderMoved:
    """Returns the decoded result. Raises WrongVersion if the result cannot be decoded."""
    if tuple(map(type, result)) != (int, int):
        raise _unreadable()
    return LeaderMoved(result[1])


def _member(info: Any, leader_id: int) -> Member:
    if type(info) is not tuple or tuple(map(type, info)) != _FIELDS:
        raise _unreadable()
    found = MemberInfo(*info)
    if found.role not in tuple(Role) or found.state not in tuple(MemberState):
        raise _unreadable()
    client_urls, peer_urls = (tuple(filter(None, text.split(","))) for text in found[-2:])
    return Member(*found[:-2], client_urls, peer_urls, is_leader=found.node_id == leader_id)


def _unreadable() -> WrongVersion:
    return WrongVersion(
        "the node's answer about the members cannot be read; is it of another version? A change "
        "that was asked for may have been made"
    )
