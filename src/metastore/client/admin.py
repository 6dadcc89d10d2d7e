"""Cluster administration: status, members, tokens, compaction, leases and alarms.

A request that gets no reply is retried until its timeout, even if the Raft leader changes. The only
exception is `move_leader` without a node ID.
"""

from collections.abc import Sequence
from datetime import timedelta
from typing import Any, Protocol

from metastore.client import members, ops, tokens
from metastore.client.arguments import Level, to_level, to_timeout
from metastore.client.cluster.node_status import NodeStatus, decode_status
from metastore.client.cluster.status_client import may_have_stale_members, replies_by_member
from metastore.client.connections.discovery import Discovery
from metastore.client.connections.driver import Predicate
from metastore.client.errors import Unavailable
from metastore.client.members import Change, MemberRole
from metastore.client.process.coroutine_runner import run
from metastore.client.process.process_bound import ProcessBound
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
from metastore.transport.protocol.detailed_status import StoreStatus, parse_statuses, without_errors
from metastore.transport.protocol.envelope import MemberAddresses
from metastore.transport.protocol.member_ops import CheckReplicas, ListMembers
from metastore.transport.protocol.operations import Operation

# The minimum default time limits, in seconds. A change needs two commits and, if the leader must
# first transfer its leadership, an election.
CHANGE_S_MIN = 15.0
CHECK_S_MIN = 60.0

REFRESH_S = 0.2  # how long to wait for a newer member list, in case a node's address has changed


class AdminBackend(Backend, Protocol):
    """A backend with the additional calls that the administration needs."""

    discovery: Discovery

    async def probe_nodes(self, is_done: Predicate, limit_s: float) -> bool:
        """Sends HELLO frames to all nodes until `is_done`. Returns False after `limit_s`
        seconds."""
        ...

    async def ask_statuses(
        self, addresses: Sequence[str], limit_s: float
    ) -> dict[str, dict[str, Any]]: ...

    async def ask_raft_status(self, address: str, limit_s: float) -> dict[str, Any]: ...


class BaseAdmin(ProcessBound):
    """The common base of Admin and AsyncAdmin."""

    def __init__(self, backend: AdminBackend) -> None:
        self._backend = backend

    def __repr__(self) -> str:
        return f"<{type(self).__name__} of {self._backend.discovery.addresses}>"

    @property
    def cluster_id(self) -> int:
        """The ID of the cluster, or 0 if the client has not reached a node yet."""
        return self._backend.discovery.cluster_id

    async def _known_nodes(
        self, timeout_s: float | timedelta | None
    ) -> tuple[MemberAddresses, ...]:
        discovery = self._backend.discovery
        await self._backend.probe_nodes(
            lambda: bool(discovery.members or discovery.refusal), self._limit(timeout_s)
        )
        if not discovery.members:
            reason = discovery.explain(discovery.reason)
            raise discovery.refusal or Unavailable(f"no node replied; {reason}")
        return tuple(discovery.members[node_id] for node_id in sorted(discovery.members))

    async def _status(self, timeout_s: float | timedelta | None) -> dict[int, NodeStatus]:
        deadline = self._backend.now() + self._limit(timeout_s)
        discovery = self._backend.discovery

        def left_s() -> float:
            return max(0, deadline - self._backend.now())

        async def ask() -> dict[int, dict[str, Any]]:
            addresses = {node.node_id: node.status for node in await self._known_nodes(timeout_s)}
            found = await self._backend.ask_statuses(list(addresses.values()), left_s())
            return replies_by_member(addresses, found)

        replies = await ask()
        if may_have_stale_members(replies):
            # A client that sends no other requests never hears of a change. Refresh the list even
            # if a silent member has used up the time, so that the next call is right.
            known = dict(discovery.members)
            await self._backend.probe_nodes(lambda: discovery.members != known, REFRESH_S)
            if discovery.members != known and left_s():
                replies = await ask()
        return {node_id: decode_status(node_id, reply) for node_id, reply in replies.items()}

    async def _store_status_or_none(self, limit_s: float) -> StoreStatus | None:
        """Asks only one node, so that no stopped member delays the call. It prefers the leader,
        whose quota applies. Returns None if that node does not reply in time, or is starting."""
        discovery, deadline = self._backend.discovery, self._backend.now() + limit_s
        try:
            await self._known_nodes(limit_s)
        except Unavailable:
            return None
        leading = discovery.status_sockets(discovery.leader_id)
        addresses = sorted(discovery.status_sockets(None), key=lambda one: one not in leading)
        replies = await self._backend.ask_statuses(addresses[:1], deadline - self._backend.now())
        for status in without_errors(parse_statuses(replies)).values():
            if status.store.quota_source:
                return status.store
        return None

    async def _disarm(self, timeout_s: float | timedelta | None) -> AlarmList:
        deadline = self._backend.now() + self._limit(timeout_s)
        if found := await self._call(ops.alarms(), AlarmList, timeout_s):
            operations = ops.clearing(found.alarms, found.quarantined)
            results = await self._backend.perform(operations, deadline - self._backend.now())
            check_batch(operations, results)
        return found

    async def _call[T](
        self,
        operation: Operation,
        kind: type[T],
        timeout_s: float | timedelta | None,
        level: Level = "linearizable",
    ) -> T:
        return decode_only(
            await self._backend.perform([operation], to_timeout(timeout_s), to_level(level)), kind
        )

    def _limit(self, timeout_s: float | timedelta | None, default_s_min: float = 0.0) -> float:
        """Returns the seconds that a call may take."""
        timeout_s = to_timeout(timeout_s)
        return (
            max(self._backend.renewer.timeout_s, default_s_min) if timeout_s is None else timeout_s
        )


class Admin(BaseAdmin):
    """The methods of `client.admin`. They apply to the whole cluster, even in a namespace.

    `timeout_s` is in seconds, and defaults to the client's timeout. See Client for `level` and for
    the errors that any call can raise.

    Each membership change returns the new members, sorted by node ID. If the cluster refuses a
    change, the call raises InvalidRequest or RequestRefused, whose `code` is 5 if the member does
    not exist and 9 if the change is not currently possible. After OutcomeUnknown, it is safe to
    repeat the same change.

    In a cluster with a secret, most calls raise PermissionDenied unless the client has the secret
    or a token of a user with the root role.
    """

    def known_nodes(
        self, *, timeout_s: float | timedelta | None = None
    ) -> tuple[MemberAddresses, ...]:
        """Returns the nodes of the cluster, sorted by node ID, as last reported by a node.

        This call works without a Raft leader, so the list may be stale. `client` is "" for a
        restored member that has not started yet.

        Raises:
            Unavailable: No node replied in time.
            PermissionDenied: This client's token has been revoked.
        """
        return run(self._known_nodes(timeout_s))

    def status(self, *, timeout_s: float | timedelta | None = None) -> dict[int, NodeStatus]:
        """Returns the status of every member by node ID. Works without a Raft leader.

        If a node does not reply in time, or another node replies at its address, its status has
        `error` set. The call can exceed `timeout_s` by 0.2 seconds to refresh the member list.

        Raises:
            Unavailable: The client has no member list yet, and no node replied.
        """
        return run(self._status(timeout_s))

    def members(
        self, *, level: Level = "linearizable", timeout_s: float | timedelta | None = None
    ) -> tuple[Member, ...]:
        """Returns the members, sorted by node ID, including those that have not joined yet.

        If the cluster has no Raft leader, use `known_nodes` instead.
        """
        return run(self._call(ListMembers(), MemberList, timeout_s, level)).members

    def member_add(
        self,
        node_id: int,
        address: str,
        *,
        role: MemberRole = "voter",
        priority: int = 0,
        timeout_s: float | timedelta | None = None,
    ) -> tuple[Member, ...]:
        """Adds a new member. Start its node afterwards.

        Args:
            node_id: An ID that the cluster has never used.
            address: The address of the node, HOST or HOST:PORT.
            role: "voter" or "learner". A new voter receives all data before it votes.
            priority: The Raft leadership moves to the voter with the highest priority.
            timeout_s: The timeout in seconds. Defaults to the client's timeout, but at least 15.
        """
        change = members.add(node_id, address, role=role, priority=priority)
        return self.member_change([change], timeout_s=timeout_s)

    def member_promote(
        self, node_id: int, *, force: bool = False, timeout_s: float | timedelta | None = None
    ) -> tuple[Member, ...]:
        """Promotes a learner to a voter.

        Args:
            node_id: The learner. The cluster refuses the change until it has caught up.
            force: If True, applies the change even if the voters that are currently responding
                would not form a quorum afterwards.
            timeout_s: The timeout in seconds. Defaults to the client's timeout, but at least 15.

        Raises:
            RequestRefused: The member does not exist (`code` 5), or the change is not currently
                possible (`code` 9), for example because the learner has not caught up yet.
            OutcomeUnknown: The learner may have been promoted. It is safe to repeat the call.
        """
        changes = [members.promote(node_id)]
        return self.member_change(changes, force=force, timeout_s=timeout_s)

    def member_remove(
        self, *node_ids: int, force: bool = False, timeout_s: float | timedelta | None = None
    ) -> tuple[Member, ...]:
        """Permanently removes one or more members in one atomic change.

        Args:
            *node_ids: The members. Their IDs can never be reused.
            force: If True, applies the change even if the voters that are currently responding
                would not form a quorum afterwards.
            timeout_s: The timeout in seconds. Defaults to the client's timeout, but at least 15.
        """
        changes = [members.remove(node_id) for node_id in node_ids]
        return self.member_change(changes, force=force, timeout_s=timeout_s)

    def member_update(
        self,
        node_id: int,
        *,
        address: str | None = None,
        priority: int | None = None,
        timeout_s: float | timedelta | None = None,
    ) -> tuple[Member, ...]:
        """Changes the address or the priority of a member.

        Args:
            node_id: The member.
            address: The new address, or None to keep it. A node also reports its own address at
                every start.
            priority: The new priority, or None to keep it.
            timeout_s: The timeout in seconds. Defaults to the client's timeout, but at least 15.
        """
        change = members.update(node_id, address=address, priority=priority)
        return self.member_change([change], timeout_s=timeout_s)

    def member_change(
        self,
        changes: Sequence[Change],
        *,
        force: bool = False,
        timeout_s: float | timedelta | None = None,
    ) -> tuple[Member, ...]:
        """Applies several membership changes atomically.

        Args:
            changes: 1 to 16 changes from `metastore.members`.
            force: If True, applies the change even if the voters that are currently responding
                would not form a quorum afterwards.
            timeout_s: The timeout in seconds. Defaults to the client's timeout, but at least 15.
        """
        change = members.change_of(changes, force=force)
        limit_s = self._limit(timeout_s, CHANGE_S_MIN)
        return run(self._call(change, MemberList, limit_s)).members

    def move_leader(self, node_id: int = 0, *, timeout_s: float | timedelta | None = None) -> int:
        """Transfers the Raft leadership, and returns the ID of the new leader.

        Args:
            node_id: The new leader, or 0 to let the cluster choose the most suitable member.
            timeout_s: The timeout in seconds. Defaults to the client's timeout, but at least 15.
        """
        change, limit_s = members.move_of(node_id), self._limit(timeout_s, CHANGE_S_MIN)
        return run(self._call(change, LeaderMoved, limit_s)).leader_id

    def check_replicas(self, *, timeout_s: float | timedelta | None = None) -> ReplicaCheck:
        """Compares the data of all replicas at one log entry.

        Each node reads all of its data, and keeps serving requests in the meantime.

        Args:
            timeout_s: The timeout in seconds. Defaults to the client's timeout, but at least 60.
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
        timeout_s: float | timedelta | None = None,
    ) -> TokenInfo:
        """Adds a token for a user. The token is immediately valid on every node.

        The prefixes replace the user's permissions, which also affects the user's existing tokens.
        The user and a role of the same name are created if necessary. If no prefixes are given, the
        user must already exist and keeps its permissions.

        Args:
            user: The name of the user.
            public_key: The token's public key, encoded as Z85.
            read: One or more key prefixes that the user may read. "" means all keys.
            write: One or more key prefixes that the user may read and write.
            fingerprints: The fingerprints of the secrets in the token's URL, which let `metastore
                token list` show whether the URL still works after a rotation.
            timeout_s: The timeout in seconds. Defaults to the client's timeout.

        Raises:
            RequestRefused: Prefixes were given, but the user has other roles or shares its role
                with other users.
        """
        operation = tokens.add(user, public_key, read, write, fingerprints)
        return run(self._call(operation, TokenList, timeout_s)).tokens[0]

    def tokens(self, *, timeout_s: float | timedelta | None = None) -> tuple[TokenInfo, ...]:
        """Returns all tokens, sorted by user and ID."""
        return run(self._call(tokens.list_all(), TokenList, timeout_s)).tokens

    def token_revoke(
        self, user: str, token_id: int | None = None, *, timeout_s: float | timedelta | None = None
    ) -> tuple[TokenInfo, ...]:
        """Revokes one token of a user, or all of them if `token_id` is None.

        Open connections and watches that use these tokens lose access. The user and its role are
        kept.

        Returns:
            The revoked tokens.

        Raises:
            RequestRefused: There is no such token. The `code` is 5.
        """
        return run(self._call(tokens.revoke(user, token_id), TokenList, timeout_s)).tokens

    def compact(
        self, revision: int, *, physical: bool = False, timeout_s: float | timedelta | None = None
    ) -> int:
        """Discards the history before a revision, and returns the store's current revision.

        Args:
            revision: The oldest revision to keep. Reads and watches of earlier revisions then raise
                Compacted.
            physical: If True, also waits until the old versions of up to 1,000 changes are deleted.
            timeout_s: The timeout in seconds. Defaults to the client's timeout.
        """
        operation = ops.compact(revision, physical=physical)
        return run(self._call(operation, RevisionResult, timeout_s)).revision

    def hash(
        self,
        revision: int = 0,
        *,
        level: Level = "linearizable",
        timeout_s: float | timedelta | None = None,
    ) -> HashResult:
        """Returns a hash of all data that is visible at a revision.

        Args:
            revision: The revision to hash, or 0 for the latest.
            level: With "local", the hash covers the data of the node that replies.
            timeout_s: The timeout in seconds. Defaults to the client's timeout.
        """
        return run(self._call(ops.hash(revision), HashResult, timeout_s, level))

    def leases(
        self, *, level: Level = "linearizable", timeout_s: float | timedelta | None = None
    ) -> tuple[int, ...]:
        """Returns the IDs of all leases."""
        return run(self._call(ops.leases(), LeaseList, timeout_s, level)).leases

    def revoke(self, lease: ops.LeaseLike, *, timeout_s: float | timedelta | None = None) -> int:
        """Revokes a lease, such as one returned by `leases`, and deletes its keys.

        Returns:
            The revision of the store.

        Raises:
            RequestRefused: The lease does not exist.
        """
        return run(self._call(ops.lease_revoke(lease), RevisionResult, timeout_s)).revision

    def alarms(
        self, *, level: Level = "linearizable", timeout_s: float | timedelta | None = None
    ) -> AlarmList:
        """Returns the active alarms and the quarantined replicas.

        The result is false if there are none. A quarantined replica serves no clients, because its
        data differs from the other replicas.
        """
        return run(self._call(ops.alarms(), AlarmList, timeout_s, level))

    def disarm(self, *, timeout_s: float | timedelta | None = None) -> AlarmList:
        """Clears all alarms and quarantines, and returns those that were active.

        If the cause persists, NOSPACE is raised again immediately, and a replica that differs is
        quarantined again at the next comparison.
        """
        return run(self._disarm(timeout_s))


class AsyncAdmin(BaseAdmin):
    """The asyncio version of Admin, whose methods are coroutines."""

    async def known_nodes(
        self, *, timeout_s: float | timedelta | None = None
    ) -> tuple[MemberAddresses, ...]:
        """Returns the nodes of the cluster, sorted by node ID, as last reported by a node.

        See `metastore.Admin.known_nodes` for details.
        """
        return await self._known_nodes(timeout_s)

    async def status(self, *, timeout_s: float | timedelta | None = None) -> dict[int, NodeStatus]:
        """Returns the status of every member by node ID. Works without a Raft leader.

        See `metastore.Admin.status` for details.
        """
        return await self._status(timeout_s)

    async def members(
        self, *, level: Level = "linearizable", timeout_s: float | timedelta | None = None
    ) -> tuple[Member, ...]:
        """Returns the members, sorted by node ID, including those that have not joined yet.

        See `metastore.Admin.members` for details.
        """
        return (await self._call(ListMembers(), MemberList, timeout_s, level)).members

    async def member_add(
        self,
        node_id: int,
        address: str,
        *,
        role: MemberRole = "voter",
        priority: int = 0,
        timeout_s: float | timedelta | None = None,
    ) -> tuple[Member, ...]:
        """Adds a new member. Start its node afterwards.

        See `metastore.Admin.member_add` for details.
        """
        change = members.add(node_id, address, role=role, priority=priority)
        return await self.member_change([change], timeout_s=timeout_s)

    async def member_promote(
        self, node_id: int, *, force: bool = False, timeout_s: float | timedelta | None = None
    ) -> tuple[Member, ...]:
        """Promotes a learner to a voter.

        See `metastore.Admin.member_promote` for details.
        """
        changes = [members.promote(node_id)]
        return await self.member_change(changes, force=force, timeout_s=timeout_s)

    async def member_remove(
        self, *node_ids: int, force: bool = False, timeout_s: float | timedelta | None = None
    ) -> tuple[Member, ...]:
        """Permanently removes one or more members in one atomic change.

        See `metastore.Admin.member_remove` for details.
        """
        changes = [members.remove(node_id) for node_id in node_ids]
        return await self.member_change(changes, force=force, timeout_s=timeout_s)

    async def member_update(
        self,
        node_id: int,
        *,
        address: str | None = None,
        priority: int | None = None,
        timeout_s: float | timedelta | None = None,
    ) -> tuple[Member, ...]:
        """Changes the address or the priority of a member.

        See `metastore.Admin.member_update` for details.
        """
        change = members.update(node_id, address=address, priority=priority)
        return await self.member_change([change], timeout_s=timeout_s)

    async def member_change(
        self,
        changes: Sequence[Change],
        *,
        force: bool = False,
        timeout_s: float | timedelta | None = None,
    ) -> tuple[Member, ...]:
        """Applies several membership changes atomically.

        See `metastore.Admin.member_change` for details.
        """
        change = members.change_of(changes, force=force)
        limit_s = self._limit(timeout_s, CHANGE_S_MIN)
        return (await self._call(change, MemberList, limit_s)).members

    async def move_leader(
        self, node_id: int = 0, *, timeout_s: float | timedelta | None = None
    ) -> int:
        """Transfers the Raft leadership, and returns the ID of the new leader.

        See `metastore.Admin.move_leader` for details.
        """
        change, limit_s = members.move_of(node_id), self._limit(timeout_s, CHANGE_S_MIN)
        return (await self._call(change, LeaderMoved, limit_s)).leader_id

    async def check_replicas(self, *, timeout_s: float | timedelta | None = None) -> ReplicaCheck:
        """Compares the data of all replicas at one log entry.

        See `metastore.Admin.check_replicas` for details.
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
        timeout_s: float | timedelta | None = None,
    ) -> TokenInfo:
        """Adds a token for a user. The token is immediately valid on every node.

        See `metastore.Admin.token_add` for details.
        """
        operation = tokens.add(user, public_key, read, write, fingerprints)
        return (await self._call(operation, TokenList, timeout_s)).tokens[0]

    async def tokens(self, *, timeout_s: float | timedelta | None = None) -> tuple[TokenInfo, ...]:
        """Returns all tokens, sorted by user and ID."""
        return (await self._call(tokens.list_all(), TokenList, timeout_s)).tokens

    async def token_revoke(
        self, user: str, token_id: int | None = None, *, timeout_s: float | timedelta | None = None
    ) -> tuple[TokenInfo, ...]:
        """Revokes one token of a user, or all of them if `token_id` is None.

        See `metastore.Admin.token_revoke` for details.
        """
        return (await self._call(tokens.revoke(user, token_id), TokenList, timeout_s)).tokens

    async def compact(
        self, revision: int, *, physical: bool = False, timeout_s: float | timedelta | None = None
    ) -> int:
        """Discards the history before a revision, and returns the store's current revision.

        See `metastore.Admin.compact` for details.
        """
        operation = ops.compact(revision, physical=physical)
        return (await self._call(operation, RevisionResult, timeout_s)).revision

    async def hash(
        self,
        revision: int = 0,
        *,
        level: Level = "linearizable",
        timeout_s: float | timedelta | None = None,
    ) -> HashResult:
        """Returns a hash of all data that is visible at a revision.

        See `metastore.Admin.hash` for details.
        """
        return await self._call(ops.hash(revision), HashResult, timeout_s, level)

    async def leases(
        self, *, level: Level = "linearizable", timeout_s: float | timedelta | None = None
    ) -> tuple[int, ...]:
        """Returns the IDs of all leases."""
        return (await self._call(ops.leases(), LeaseList, timeout_s, level)).leases

    async def revoke(
        self, lease: ops.LeaseLike, *, timeout_s: float | timedelta | None = None
    ) -> int:
        """Revokes a lease, such as one returned by `leases`, and deletes its keys.

        See `metastore.Admin.revoke` for details.
        """
        return (await self._call(ops.lease_revoke(lease), RevisionResult, timeout_s)).revision

    async def alarms(
        self, *, level: Level = "linearizable", timeout_s: float | timedelta | None = None
    ) -> AlarmList:
        """Returns the active alarms and the quarantined replicas.

        See `metastore.Admin.alarms` for details.
        """
        return await self._call(ops.alarms(), AlarmList, timeout_s, level)

    async def disarm(self, *, timeout_s: float | timedelta | None = None) -> AlarmList:
        """Clears all alarms and quarantines, and returns those that were active.

        See `metastore.Admin.disarm` for details.
        """
        return await self._disarm(timeout_s)
