"""Assigns a member ID to an empty node, either in a new cluster or in a running one.

An empty node sends an Enrollment to the addresses in its settings (registration.py) until a member
list contains its data directory. This module handles these requests on the loop.

* A leader adds the directory to its member list (planning.py), and the node joins as a learner.
* The first of the listed members collects the directories of all listed members, and bootstraps a
  cluster with exactly those. A node that has data never sends an Enrollment, which prevents the
  bootstrap.

A single node makes this decision, and only once, because two nodes deciding independently could see
different directories at the same address. See docs/internals/membership.md#bootstrap.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import count

from msgspec import Struct
from msgspec.structs import replace

from metastore.node.logs import Logger
from metastore.node.member_record import MemberRecord, Membership, first_membership
from metastore.node.membership.address_book import to_record
from metastore.node.settings.schema import Settings
from metastore.node.storage.identity import Identity
from metastore.node.storage.recovery import BOOTSTRAP_INDEX
from metastore.transport.addresses import NodeAddress
from metastore.transport.peers.peer_header import BootstrapId
from metastore.transport.protocol.member_ops import Enrollment

# An applicant asks several times in this time. After it, the applicant may have joined a cluster.
REQUEST_VALID_S = 10.0
HAS_NO_DATA = "the node at this address has no data"
OTHER_LIST = "the node at this address has no data and a different `members` setting"


class Enrolled(Struct, frozen=True):
    """The result of enrolling this node. For a new cluster, `initial_members` contains the members
    and their directories. If the node joins an existing cluster, `initial_members` is empty and
    `joins` identifies that cluster. Several clusters may have offered a member ID, but the node
    only ever registers with this one."""

    node_id: int
    initial_members: tuple[MemberRecord, ...] = ()
    joins: BootstrapId | None = None


def alone_or_none(settings: Settings, identity: Identity) -> Enrolled | None:
    """Returns the enrollment of an empty node that has no other node to contact, or None for any
    other node."""
    if identity.is_enrolled or len(settings.initial_members) != 1:
        return None
    own = replace(to_record(settings.initial_members[0]), directory_id=identity.directory_id)
    return Enrolled(own.node_id, (own,))


def list_digest(listed: Sequence[MemberRecord]) -> int:
    """Returns a number that is equal for equal lists of members, or 0 for an empty list."""
    return first_membership(listed, BOOTSTRAP_INDEX).bootstrap.origin if listed else 0


def with_directories(
    listed: Sequence[MemberRecord], directories: Mapping[int, int]
) -> tuple[MemberRecord, ...]:
    return tuple(replace(m, directory_id=directories.get(m.node_id, 0)) for m in listed)


def enrolled_or_none(
    listed: Sequence[MemberRecord],
    directory_id: int,
    bootstrap: BootstrapId,
    directories: Mapping[int, int],
) -> Enrolled | None:
    """Returns the enrollment of a directory in the cluster with this bootstrap and these
    directories (by node ID), or None if the directory is not a member.

    An initial member writes the start of the log itself, so it can vote even if the node that
    collected the directories fails before there is a leader."""
    node_id = next((n for n, known in directories.items() if known == directory_id), 0)
    if not node_id:
        return None
    initial_members = with_directories(listed, directories)
    is_listed = any(member.node_id == node_id for member in listed)
    if is_listed and list_digest(initial_members) == bootstrap.origin:
        return Enrolled(node_id, initial_members)
    return Enrolled(node_id, joins=bootstrap)


def id_for(applicant: Enrollment, membership: Membership) -> int:
    """Returns the id of the member that the applicant was before it lost its data, or a new id."""
    if applicant.node_id:
        return applicant.node_id
    position = applicant.position
    for member in membership.members:
        # A restore can leave a member without addresses.
        if member.peer == applicant.peer or (not member.peer and member.node_id == position):
            return member.node_id
    used = {0, *membership.removed, *(member.node_id for member in membership.members)}
    return position if position not in used else next(n for n in count(1) if n not in used)


class InitialMembers:
    """Collects the directories of the listed members while this node has no data.

    `listed` is empty if this node must only join. `on_complete` is called when this node is the
    first of the list and all members have applied."""

    def __init__(
        self,
        own: MemberRecord,
        listed: Sequence[MemberRecord],
        clock: Callable[[], float],
        on_complete: Callable[[Enrolled], None],
    ) -> None:
        self._own = own
        self._listed = listed
        self._digest = list_digest(listed)
        self._clock = clock
        self._on_complete = on_complete
        # Maps a position in the member list to (directory ID, time of the request).
        self._requests: dict[int, tuple[int, float]] = {}

    def on_applicant(self, applicant: Enrollment) -> str:
        """Returns why the applicant must wait."""
        if not self._digest or not applicant.list_digest:
            return HAS_NO_DATA
        if applicant.list_digest != self._digest:
            return OTHER_LIST
        own, now = self._own, self._clock()
        if own.node_id != self._listed[0].node_id:
            return HAS_NO_DATA
        self._requests[applicant.position] = (applicant.directory_id, now)
        directories = {
            position: directory_id
            for position, (directory_id, applied_s) in self._requests.items()
            if now - applied_s < REQUEST_VALID_S
        }
        directories[own.node_id] = own.directory_id
        initial_members = with_directories(self._listed, directories)
        if missing := [member for member in initial_members if not member.directory_id]:
            return (
                f"bootstrapping a new cluster requires {_addresses(missing)} to be running without "
                "data, according to the first member"
            )
        self._on_complete(Enrolled(own.node_id, initial_members))
        return "the first member is bootstrapping the cluster"


class UnheardBootstrap:
    """Withholds the bootstrap of a first member that has restarted before the first election, until
    all other members have shown again that they are empty.

    Another directory may have run in its place, and bootstrapped a cluster that has data by now. A
    member that has heard of neither would give this bootstrap a majority."""

    def __init__(self, membership: Membership, own_id: int, logger: Logger) -> None:
        self._membership = membership
        self._missing = {m.node_id: m for m in membership.members if m.node_id != own_id}
        self._log = logger
        self._log_missing()

    def on_applicant(self, applicant: Enrollment) -> str:
        """Returns why the applicant must wait, or "" if it may learn of the bootstrap."""
        node_id = id_for(applicant, self._membership)
        # A node with `join` has no list, and takes no part in a bootstrap.
        if applicant.list_digest and node_id in self._missing:
            del self._missing[node_id]
            self._log_missing()
        if not self._missing:
            return ""
        return (
            f"the first election requires {_addresses(self._missing.values())} to be running, "
            "because of a restart of the first member"
        )

    def _log_missing(self) -> None:
        if self._missing:
            self._log.warning(
                "waiting for all initial members",
                missing=_addresses(self._missing.values()),
                advice="start them, because this node has restarted before the first election",
            )


def _addresses(members: Iterable[MemberRecord]) -> str:
    return ", ".join(str(NodeAddress(*member.addresses)) for member in members)
