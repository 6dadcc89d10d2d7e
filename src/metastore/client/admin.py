"""The administration of a cluster: its status, members, tokens, history, leases and alarms.

If no reply arrives, the client sends a request again until its time limit, even if the Raft leader
changes. Only `move_leader` without a node id is not sent again.
"""

from collections.abc import Sequence
from typing import Any, Protocol, TypeVar

from metastore.client import members, ops, tokens
from metastore.client.arguments import Level, check_timeout, to_level
from metastore.client.cluster.node_status import NodeStatus, decode_status
from metastore.client.connections.discovery import Discovery
from metastore.client.connections.driver import Predicate
from metastore.client.coroutine_runner import run
from metastore.client.errors import Unavailable
from metastore.client.members import Change, MemberRole
from metastore.client.process_bound import ProcessBound
from metastore.client.recipes.backend import Backend
from metastore.client.results import (
    AlarmList,
    HashResult,
    LeaderMoved,
    LeaseList,
    Member,
    MemberList,
    ReplicaCheck,
    RevisionResult,
    check_batch,
    decode_only,
)
from metastore.client.tokens import Prefixes, TokenInfo, TokenList
from metastore.transport.protocol.envelope import MemberAddresses
from metastore.transport.protocol.member_ops import CheckReplicas, ListMembers
from metastore.transport.protocol.operations import Operation

# The minimum default time limits, in seconds. A change needs two commits and, if the leader must
# first transfer its leadership, an election.
CHANGE_S_MIN = 15.0
CHECK_S_MIN = 60.0

T = TypeVar("T")


class AdminBackend(Backend, Protocol):
    """A backend with the additional calls that the administration needs."""

    discovery: Discovery

    async def probe_nodes(self, is_done: Predicate, limit_s: float) -> bool:
        """Greets all nodes until `is_done`. Returns False after `limit_s` seconds."""
        ...

    async def ask_statuses(
        self, addresses: Sequence[str], limit_s: float
    ) -> dict[str, dict[str, Any]]: ...


class BaseAdmin(ProcessBound):
    """The part that the administration of the threaded and the asyncio client share."""

    def __init__(self, backend: AdminBackend) -> None:
        self._backend = backend

    def __repr__(self) -> str:
        return f"<{type(self).__name__} of {self._backend.discovery.addresses}>"

    @property
    def cluster_id(self) -> int:
        """The id of the cluster, or 0 if the client has not reached a node yet."""
        return self._backend.discovery.cluster_id

    async def _known_nodes(self, timeout_s: float | None) -> tuple[MemberAddresses, ...]:
        discovery = self._backend.discovery
        await self._backend.probe_nodes(
            lambda: bool(discovery.members or discovery.refusal), self._limit(timeout_s)
        )
        if not discovery.members:
            raise discovery.refusal or Unavailable(f"no node replied; {discovery.reason}")
        return tuple(discovery.members[node_id] for node_id in sorted(discovery.members))

    async def _status(self, timeout_s: float | None) -> dict[int, NodeStatus]:
        deadline = self._backend.now() + self._limit(timeout_s)
        nodes = await self._known_nodes(timeout_s)
        addresses = [node.status for node in nodes]
        replies = await self._backend.ask_statuses(
            addresses, max(0, deadline - self._backend.now())
        )
        return {node.node_id: decode_status(node.node_id, replies[node.status]) for node in nodes}

    async def _disarm(self, timeout_s: float | None) -> AlarmList:
        deadline = self._backend.now() + self._limit(timeout_s)
        if found := await self._call(ops.alarms(), AlarmList, timeout_s):
            operations = ops.clearing(found.alarms, found.quarantined)
            results = await self._backend.perform(operations, deadline - self._backend.now())
            check_batch(operations, results)
        return found

    async def _call(
        self,
        operation: Operation,
        kind: type[T],
        timeout_s: float | None,
        level: Level = "linearizable",
    ) -> T:
        return decode_only(
            await self._backend.perform([operation], timeout_s, to_level(level)), kind
        )

    def _limit(self, timeout_s: float | None, default_s_min: float = 0.0) -> float:
        """Returns the seconds that a call may take."""
        check_timeout(timeout_s)
        return (
            max(self._backend.renewer.timeout_s, default_s_min) if timeout_s is None else timeout_s
        )


class Admin(BaseAdmin):
    """The calls of `client.admin`. They concern the whole cluster, also in a namespace.

    `timeout_s` is a time limit in seconds, and None means that of the client. Client describes
    `level`, and the errors of all calls.

    Each change of the members returns the new members, sorted by node id. If the cluster refuses
    it, the call raises InvalidRequest or RequestRefused. The `code` of RequestRefused is 5 if the
    member does not exist, and 9 if the change is not possible now. After OutcomeUnknown, the
    program can repeat the same change.

    In a cluster with a secret, most calls raise PermissionDenied unless the client has this secret,
    or a token of a user with the role root.
    """

    def known_nodes(self, *, timeout_s: float | None = None) -> tuple[MemberAddresses, ...]:
        """Returns the nodes of the cluster, sorted by node id, as last reported by a node.

        This call needs no Raft leader, and the list can be outdated. `client` is "" for a restored
        member that has not started yet.

        Raises:
            Unavailable: No node has replied in time.
            PermissionDenied: The token of this client was revoked.
        """
        return run(self._known_nodes(timeout_s))

    def status(self, *, timeout_s: float | None = None) -> dict[int, NodeStatus]:
        """Returns the status of every member by node id. This call needs no Raft leader.

        The status of a node that does not reply in time has an `error`.

        Raises:
            Unavailable: The client has no member list, and no node has replied.
        """
        return run(self._status(timeout_s))

    def members(
        self, *, level: Level = "linearizable", timeout_s: float | None = None
    ) -> tuple[Member, ...]:
        """Returns the members, sorted by node id, including those that have not joined yet.

        `known_nodes` works without a Raft leader.
        """
        return run(self._call(ListMembers(), MemberList, timeout_s, level)).members

    def member_add(
        self,
        node_id: int,
        address: str,
        *,
        role: MemberRole = "voter",
        priority: int = 0,
        timeout_s: float | None = None,
    ) -> tuple[Member, ...]:
        """Adds a new node, which must then be started.

        Args:
            node_id: An id that the cluster has never used.
            address: The address of the node, HOST or HOST:PORT.
            role: "voter" or "learner". A new voter receives all data before it votes.
            priority: The Raft leadership moves to the voter with the highest priority.
            timeout_s: The time limit in seconds. Default: that of the client, but at least 15.
        """
        change = members.add(node_id, address, role=role, priority=priority)
        return self.member_change([change], timeout_s=timeout_s)

    def member_promote(
        self, node_id: int, *, force: bool = False, timeout_s: float | None = None
    ) -> tuple[Member, ...]:
        """Makes a learner a voter.

        Args:
            node_id: The learner. The cluster refuses the change until it has caught up.
            force: Makes the change even if the voters that reply now have no majority afterwards.
            timeout_s: The time limit in seconds. Default: that of the client, but at least 15.
        """
        changes = [members.promote(node_id)]
        return self.member_change(changes, force=force, timeout_s=timeout_s)

    def member_remove(
        self, *node_ids: int, force: bool = False, timeout_s: float | None = None
    ) -> tuple[Member, ...]:
        """Removes members permanently, all of them or none.

        Args:
            *node_ids: The members. Their ids can never be used again.
            force: Makes the change even if the voters that reply now have no majority afterwards.
            timeout_s: The time limit in seconds. Default: that of the client, but at least 15.
        """
        changes = [members.remove(node_id) for node_id in node_ids]
        return self.member_change(changes, force=force, timeout_s=timeout_s)

    def member_update(
        self,
        node_id: int,
        *,
        address: str | None = None,
        priority: int | None = None,
        timeout_s: float | None = None,
    ) -> tuple[Member, ...]:
        """Changes the address or the priority of a member.

        Args:
            node_id: The member.
            address: The new address, or None. A node also reports its own address at every start.
            priority: The new priority, or None.
            timeout_s: The time limit in seconds. Default: that of the client, but at least 15.
        """
        change = members.update(node_id, address=address, priority=priority)
        return self.member_change([change], timeout_s=timeout_s)

    def member_change(
        self, changes: Sequence[Change], *, force: bool = False, timeout_s: float | None = None
    ) -> tuple[Member, ...]:
        """Applies several changes of the members, all of them or none.

        Args:
            changes: 1 to 16 changes from `metastore.members`.
            force: Makes the change even if the voters that reply now have no majority afterwards.
            timeout_s: The time limit in seconds. Default: that of the client, but at least 15.
        """
        change = members.change_of(changes, force=force)
        limit_s = self._limit(timeout_s, CHANGE_S_MIN)
        return run(self._call(change, MemberList, limit_s)).members

    def move_leader(self, node_id: int = 0, *, timeout_s: float | None = None) -> int:
        """Makes another member the Raft leader, and returns the id of this member.

        Args:
            node_id: The new leader. 0 means that the cluster chooses the most suitable member.
            timeout_s: The time limit in seconds. Default: that of the client, but at least 15.
        """
        change, limit_s = members.move_of(node_id), self._limit(timeout_s, CHANGE_S_MIN)
        return run(self._call(change, LeaderMoved, limit_s)).leader_id

    def check_replicas(self, *, timeout_s: float | None = None) -> ReplicaCheck:
        """Compares the data of all replicas at one log entry.

        Each node reads all its data for this, while it continues to serve requests.

        Args:
            timeout_s: The time limit in seconds. Default: that of the client, but at least 60.
        """
        limit_s = self._limit(timeout_s, CHECK_S_MIN)
        return run(self._call(CheckReplicas(), ReplicaCheck, limit_s))

    def token_add(
        self,
        user: str,
        public_key: str,
        *,
        read: Prefixes = (),
        write: Prefixes = (),
        fingerprints: Sequence[str] = (),
        timeout_s: float | None = None,
    ) -> TokenInfo:
        """Adds a token for a user. The token works at once, on every node.

        The prefixes become the permissions of the user, also for its earlier tokens. The user and
        its role of the same name are created if necessary. Without prefixes, the user must exist,
        and keeps its permissions.

        Args:
            user: The name of the user.
            public_key: The public half of the token, in Z85.
            read: One or several prefixes of the keys that the user may read. "" means all keys.
            write: The same for the keys that the user may read and write.
            fingerprints: Of the secrets in the URL, so that `metastore token list` can show whether
                the URL still works after a rotation.
            timeout_s: The time limit in seconds. Default: that of the client.

        Raises:
            RequestRefused: There are prefixes, and the user has other roles or shares its role with
                other users.
        """
        operation = tokens.add(user, public_key, read, write, fingerprints)
        return run(self._call(operation, TokenList, timeout_s)).tokens[0]

    def tokens(self, *, timeout_s: float | None = None) -> tuple[TokenInfo, ...]:
        """Returns all tokens, sorted by user and id."""
        return run(self._call(tokens.list_all(), TokenList, timeout_s)).tokens

    def token_revoke(
        self, user: str, token_id: int | None = None, *, timeout_s: float | None = None
    ) -> tuple[TokenInfo, ...]:
        """Revokes one token of a user, or all of them if `token_id` is None.

        Their open connections and watches lose their access. The user and its role stay.

        Returns:
            The revoked tokens.

        Raises:
            RequestRefused: There is no such token. The `code` is 5.
        """
        return run(self._call(tokens.revoke(user, token_id), TokenList, timeout_s)).tokens

    def compact(
        self, revision: int, *, physical: bool = False, timeout_s: float | None = None
    ) -> int:
        """Removes the history before a revision, and returns the current revision of the store.

        Args:
            revision: The oldest revision to keep. Reads and watches of earlier ones then raise
                Compacted.
            physical: Also waits until the old versions of up to 1,000 changes are deleted.
            timeout_s: The time limit in seconds. Default: that of the client.
        """
        operation = ops.compact(revision, physical=physical)
        return run(self._call(operation, RevisionResult, timeout_s)).revision

    def hash(
        self, revision: int = 0, *, level: Level = "linearizable", timeout_s: float | None = None
    ) -> HashResult:
        """Returns a hash of all data that is visible at a revision.

        Args:
            revision: The revision. 0 means the newest one.
            level: With "local", the hash covers the data of the node that replies.
            timeout_s: The time limit in seconds. Default: that of the client.
        """
        return run(self._call(ops.hash(revision), HashResult, timeout_s, level))

    def leases(
        self, *, level: Level = "linearizable", timeout_s: float | None = None
    ) -> tuple[int, ...]:
        """Returns the ids of all leases."""
        return run(self._call(ops.leases(), LeaseList, timeout_s, level)).leases

    def revoke(self, lease: ops.LeaseLike, *, timeout_s: float | None = None) -> int:
        """Ends a lease at once, for example one from `leases`, and deletes its keys.

        Returns:
            The revision of the store.

        Raises:
            RequestRefused: The lease does not exist.
        """
        return run(self._call(ops.lease_revoke(lease), RevisionResult, timeout_s)).revision

    def alarms(self, *, level: Level = "linearizable", timeout_s: float | None = None) -> AlarmList:
        """Returns the active alarms and the quarantined replicas.

        The result is false if there are none. A quarantined replica serves no clients, because its
        data differ from those of the others.
        """
        return run(self._call(ops.alarms(), AlarmList, timeout_s, level))

    def disarm(self, *, timeout_s: float | None = None) -> AlarmList:
        """Clears all alarms and quarantines, and returns those that were active.

        If the cause still exists, the alarm or quarantine returns. NOSPACE returns at once, and the
        quarantine of a replica that differs returns at the next comparison of all replicas.
        """
        return run(self._disarm(timeout_s))


class AsyncAdmin(BaseAdmin):
    """The calls of `client.admin` in the asyncio client: those of Admin, as coroutines."""

    async def known_nodes(self, *, timeout_s: float | None = None) -> tuple[MemberAddresses, ...]:
        """Returns the nodes of the cluster, sorted by node id, as last reported by a node.

        `metastore.Admin.known_nodes` has the details.
        """
        return await self._known_nodes(timeout_s)

    async def status(self, *, timeout_s: float | None = None) -> dict[int, NodeStatus]:
        """Returns the status of every member by node id. This call needs no Raft leader.

        `metastore.Admin.status` has the details.
        """
        return await self._status(timeout_s)

    async def members(
        self, *, level: Level = "linearizable", timeout_s: float | None = None
    ) -> tuple[Member, ...]:
        """Returns the members, sorted by node id, including those that have not joined yet.

        `metastore.Admin.members` has the details.
        """
        return (await self._call(ListMembers(), MemberList, timeout_s, level)).members

    async def member_add(
        self,
        node_id: int,
        address: str,
        *,
        role: MemberRole = "voter",
        priority: int = 0,
        timeout_s: float | None = None,
    ) -> tuple[Member, ...]:
        """Adds a new node, which must then be started.

        `metastore.Admin.member_add` has the details.
        """
        change = members.add(node_id, address, role=role, priority=priority)
        return await self.member_change([change], timeout_s=timeout_s)

    async def member_promote(
        self, node_id: int, *, force: bool = False, timeout_s: float | None = None
    ) -> tuple[Member, ...]:
        """Makes a learner a voter.

        `metastore.Admin.member_promote` has the details.
        """
        changes = [members.promote(node_id)]
        return await self.member_change(changes, force=force, timeout_s=timeout_s)

    async def member_remove(
        self, *node_ids: int, force: bool = False, timeout_s: float | None = None
    ) -> tuple[Member, ...]:
        """Removes members permanently, all of them or none.

        `metastore.Admin.member_remove` has the details.
        """
        changes = [members.remove(node_id) for node_id in node_ids]
        return await self.member_change(changes, force=force, timeout_s=timeout_s)

    async def member_update(
        self,
        node_id: int,
        *,
        address: str | None = None,
        priority: int | None = None,
        timeout_s: float | None = None,
    ) -> tuple[Member, ...]:
        """Changes the address or the priority of a member.

        `metastore.Admin.member_update` has the details.
        """
        change = members.update(node_id, address=address, priority=priority)
        return await self.member_change([change], timeout_s=timeout_s)

    async def member_change(
        self, changes: Sequence[Change], *, force: bool = False, timeout_s: float | None = None
    ) -> tuple[Member, ...]:
        """Applies several changes of the members, all of them or none.

        `metastore.Admin.member_change` has the details.
        """
        change = members.change_of(changes, force=force)
        limit_s = self._limit(timeout_s, CHANGE_S_MIN)
        return (await self._call(change, MemberList, limit_s)).members

    async def move_leader(self, node_id: int = 0, *, timeout_s: float | None = None) -> int:
        """Makes another member the Raft leader, and returns the id of this member.

        `metastore.Admin.move_leader` has the details.
        """
        change, limit_s = members.move_of(node_id), self._limit(timeout_s, CHANGE_S_MIN)
        return (await self._call(change, LeaderMoved, limit_s)).leader_id

    async def check_replicas(self, *, timeout_s: float | None = None) -> ReplicaCheck:
        """Compares the data of all replicas at one log entry.

        `metastore.Admin.check_replicas` has the details.
        """
        limit_s = self._limit(timeout_s, CHECK_S_MIN)
        return await self._call(CheckReplicas(), ReplicaCheck, limit_s)

    async def token_add(
        self,
        user: str,
        public_key: str,
        *,
        read: Prefixes = (),
        write: Prefixes = (),
        fingerprints: Sequence[str] = (),
        timeout_s: float | None = None,
    ) -> TokenInfo:
        """Adds a token for a user. The token works at once, on every node.

        `metastore.Admin.token_add` has the details.
        """
        operation = tokens.add(user, public_key, read, write, fingerprints)
        return (await self._call(operation, TokenList, timeout_s)).tokens[0]

    async def tokens(self, *, timeout_s: float | None = None) -> tuple[TokenInfo, ...]:
        """Returns all tokens, sorted by user and id."""
        return (await self._call(tokens.list_all(), TokenList, timeout_s)).tokens

    async def token_revoke(
        self, user: str, token_id: int | None = None, *, timeout_s: float | None = None
    ) -> tuple[TokenInfo, ...]:
        """Revokes one token of a user, or all of them if `token_id` is None.

        `metastore.Admin.token_revoke` has the details.
        """
        return (await self._call(tokens.revoke(user, token_id), TokenList, timeout_s)).tokens

    async def compact(
        self, revision: int, *, physical: bool = False, timeout_s: float | None = None
    ) -> int:
        """Removes the history before a revision, and returns the current revision of the store.

        `metastore.Admin.compact` has the details.
        """
        operation = ops.compact(revision, physical=physical)
        return (await self._call(operation, RevisionResult, timeout_s)).revision

    async def hash(
        self, revision: int = 0, *, level: Level = "linearizable", timeout_s: float | None = None
    ) -> HashResult:
        """Returns a hash of all data that is visible at a revision.

        `metastore.Admin.hash` has the details.
        """
        return await self._call(ops.hash(revision), HashResult, timeout_s, level)

    async def leases(
        self, *, level: Level = "linearizable", timeout_s: float | None = None
    ) -> tuple[int, ...]:
        """Returns the ids of all leases."""
        return (await self._call(ops.leases(), LeaseList, timeout_s, level)).leases

    async def revoke(self, lease: ops.LeaseLike, *, timeout_s: float | None = None) -> int:
        """Ends a lease at once, for example one from `leases`, and deletes its keys.

        `metastore.Admin.revoke` has the details.
        """
        return (await self._call(ops.lease_revoke(lease), RevisionResult, timeout_s)).revision

    async def alarms(
        self, *, level: Level = "linearizable", timeout_s: float | None = None
    ) -> AlarmList:
        """Returns the active alarms and the quarantined replicas.

        `metastore.Admin.alarms` has the details.
        """
        return await self._call(ops.alarms(), AlarmList, timeout_s, level)

    async def disarm(self, *, timeout_s: float | None = None) -> AlarmList:
        """Clears all alarms and quarantines, and returns those that were active.

        `metastore.Admin.disarm` has the details.
        """
        return await self._disarm(timeout_s)
