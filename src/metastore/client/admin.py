"""The administration of a cluster: its status, members, tokens, history, leases and alarms.

The calls are written once, as the coroutines of AsyncAdmin. Admin runs them in the calling thread.
If no reply arrives, the client sends a request again until its time limit, even if the Raft leader
changes. Only `move_leader` without a node id is not sent again.
"""

from collections.abc import Callable, Coroutine, Sequence
from functools import wraps
from typing import Any, Concatenate, ParamSpec, Protocol, TypeVar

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
from metastore.transport.protocol import member_ops
from metastore.transport.protocol.envelope import MemberAddresses
from metastore.transport.protocol.schema import Operation

# The minimum default time limits, in seconds. A change needs two commits and, if the leader must
# first transfer its leadership, an election.
CHANGE_S_MIN = 15.0
CHECK_S_MIN = 60.0

P = ParamSpec("P")
T = TypeVar("T")


class AdminBackend(Backend, Protocol):
    """A backend with the additional calls that the administration needs."""

    discovery: Discovery

    async def greet_nodes(self, is_done: Predicate, limit_s: float) -> bool:
        """Greets all nodes until `is_done`. Returns False after `limit_s` seconds."""
        ...

    async def ask_statuses(
        self, addresses: Sequence[str], limit_s: float
    ) -> dict[str, dict[str, Any]]: ...


class AsyncAdmin(ProcessBound):
    """The calls of `client.admin`. They concern the whole cluster, also in a namespace.

    timeout_s: the time limit in seconds. If None, the limit of the client applies, but at least 15
        seconds for a change of the members or of the Raft leader.
    force: changes the members even if the voters that answer now would have no majority afterwards.
        Default: False.

    Each change of the members returns the new members, sorted by node id. If the cluster refuses
    it, the call raises InvalidRequest or RequestRefused. The `code` of RequestRefused is 5 if the
    member does not exist, and 9 if the change is not possible now. After OutcomeUnknown, the
    program can repeat the same change.

    In a cluster with a secret, most calls raise PermissionDenied unless the client has this secret,
    or a token of a user with the role root. Client lists the other errors.
    """

    def __init__(self, backend: AdminBackend) -> None:
        self._backend = backend

    def __repr__(self) -> str:
        return f"<AsyncAdmin of {self._backend.discovery.addresses}>"

    @property
    def cluster_id(self) -> int:
        """The id of the cluster, or 0 if the client has not reached a node yet."""
        return self._backend.discovery.cluster_id

    async def known_nodes(self, *, timeout_s: float | None = None) -> tuple[MemberAddresses, ...]:
        """Returns the nodes of the cluster, sorted by node id, as last reported by a node.

        This call needs no Raft leader, and the list can be outdated. `client` is "" for a restored
        member that has not started yet. Raises Unavailable if no node answers in time.
        """
        discovery = self._backend.discovery
        if not await self._backend.greet_nodes(
            lambda: bool(discovery.members), self._limit(timeout_s)
        ):
            raise Unavailable(f"no node answered; {discovery.reason}")
        return tuple(discovery.members[node_id] for node_id in sorted(discovery.members))

    async def status(self, *, timeout_s: float | None = None) -> dict[int, NodeStatus]:
        """Returns the status of every member by node id. This call needs no Raft leader.

        The status of a node that does not answer in time has an `error`. Raises Unavailable if the
        client has no member list and no node answers.
        """
        deadline = self._backend.now() + self._limit(timeout_s)
        nodes = await self.known_nodes(timeout_s=timeout_s)
        addresses = [node.status for node in nodes]
        replies = await self._backend.ask_statuses(
            addresses, max(0, deadline - self._backend.now())
        )
        return {node.node_id: decode_status(node.node_id, replies[node.status]) for node in nodes}

    async def members(
        self, *, level: Level = "linearizable", timeout_s: float | None = None
    ) -> tuple[Member, ...]:
        """Returns the members, sorted by node id, including those that have not joined yet.
        `known_nodes` works without a Raft leader."""
        return (await self._call(member_ops.members(), MemberList, timeout_s, level)).members

    async def member_add(
        self,
        node_id: int,
        address: str,
        *,
        role: MemberRole = "voter",
        priority: int = 0,
        timeout_s: float | None = None,
    ) -> tuple[Member, ...]:
        """Adds a new node, which must then be started. A new voter receives all data before it
        votes.

        address: the address of the node, HOST or HOST:PORT.
        role: "voter" or "learner".
        priority: the Raft leadership moves to the voter with the highest priority. Default: 0.
        """
        change = members.add(node_id, address, role=role, priority=priority)
        return await self.member_change([change], timeout_s=timeout_s)

    async def member_promote(
        self, node_id: int, *, force: bool = False, timeout_s: float | None = None
    ) -> tuple[Member, ...]:
        """Makes a learner a voter. The cluster refuses this change until the learner has caught
        up."""
        changes = [members.promote(node_id)]
        return await self.member_change(changes, force=force, timeout_s=timeout_s)

    async def member_remove(
        self, *node_ids: int, force: bool = False, timeout_s: float | None = None
    ) -> tuple[Member, ...]:
        """Removes members permanently, all of them or none. The removed ids can never be used
        again. The cluster refuses this change if the remaining voters that answer are no majority,
        unless `force` is True."""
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
        """Changes the address or the priority of a member. Arguments that are None change
        nothing. A node also reports its own address at every start."""
        change = members.update(node_id, address=address, priority=priority)
        return await self.member_change([change], timeout_s=timeout_s)

    async def member_change(
        self, changes: Sequence[Change], *, force: bool = False, timeout_s: float | None = None
    ) -> tuple[Member, ...]:
        """Applies 1 to 16 changes, all of them or none. `metastore.members` creates the
        changes."""
        change = members.change_of(changes, force=force)
        limit_s = self._limit(timeout_s, CHANGE_S_MIN)
        return (await self._call(change, MemberList, limit_s)).members

    async def move_leader(self, node_id: int = 0, *, timeout_s: float | None = None) -> int:
        """Makes another member the Raft leader, and returns the id of this member. If
        `node_id` is 0, the cluster chooses the most suitable member."""
        change, limit_s = members.move_of(node_id), self._limit(timeout_s, CHANGE_S_MIN)
        return (await self._call(change, LeaderMoved, limit_s)).leader_id

    async def check_replicas(self, *, timeout_s: float | None = None) -> ReplicaCheck:
        """Compares the data of all replicas at one log entry. Each node reads all its data for
        this, while it continues to serve requests. If `timeout_s` is None, the limit of the client
        applies, but at least 60 seconds."""
        limit_s = self._limit(timeout_s, CHECK_S_MIN)
        return await self._call(member_ops.check_replicas(), ReplicaCheck, limit_s)

    async def token_add(
        self,
        user: str,
        public_key: str,
        *,
        read: Prefixes = (),
        write: Prefixes = (),
        timeout_s: float | None = None,
    ) -> TokenInfo:
        """Adds a token for a user. The token works at once, on every node.

        public_key: the public half of the token, in Z85.
        read, write: one or several prefixes of keys; "" means all keys. `write` includes reading.
            The prefixes become the permissions of the user, also for its earlier tokens. The user
            and its role of the same name are created if necessary. Without prefixes, the user must
            exist, and keeps its permissions.

        Raises RequestRefused if there are prefixes, and the user has other roles or shares its
        role with other users.
        """
        operation = tokens.add(user, public_key, read, write)
        return (await self._call(operation, TokenList, timeout_s)).tokens[0]

    async def tokens(self, *, timeout_s: float | None = None) -> tuple[TokenInfo, ...]:
        """Returns all tokens, sorted by user and id."""
        return (await self._call(tokens.list_all(), TokenList, timeout_s)).tokens

    async def token_revoke(
        self, user: str, token_id: int | None = None, *, timeout_s: float | None = None
    ) -> tuple[TokenInfo, ...]:
        """Revokes one token of a user, or all of them if `token_id` is None. Returns the revoked
        tokens. Their open connections and watches lose their access. The user and its role stay.

        Raises RequestRefused with the `code` 5 if there is no such token.
        """
        return (await self._call(tokens.revoke(user, token_id), TokenList, timeout_s)).tokens

    async def compact(
        self, revision: int, *, physical: bool = False, timeout_s: float | None = None
    ) -> int:
        """Removes the history before `revision`, and returns the current revision of the store.

        Reads and watches of earlier revisions then raise Compacted. With `physical`, the call also
        waits until the old versions of up to 1,000 changes are deleted.
        """
        operation = ops.compact(revision, physical=physical)
        return (await self._call(operation, RevisionResult, timeout_s)).revision

    async def hash(
        self, revision: int = 0, *, level: Level = "linearizable", timeout_s: float | None = None
    ) -> HashResult:
        """Returns a hash of all data that is visible at `revision`. 0 means the newest one. With
        level="local", the hash covers the data of the node that answers."""
        return await self._call(ops.hash(revision), HashResult, timeout_s, level)

    async def leases(
        self, *, level: Level = "linearizable", timeout_s: float | None = None
    ) -> tuple[int, ...]:
        """Returns the ids of all leases."""
        return (await self._call(ops.leases(), LeaseList, timeout_s, level)).leases

    async def revoke(self, lease: ops.LeaseLike, *, timeout_s: float | None = None) -> int:
        """Ends a lease at once, for example one from `leases`, and deletes its keys. Returns the
        revision of the store. Raises RequestRefused if the lease does not exist."""
        return (await self._call(ops.lease_revoke(lease), RevisionResult, timeout_s)).revision

    async def alarms(
        self, *, level: Level = "linearizable", timeout_s: float | None = None
    ) -> AlarmList:
        """Returns the active alarms and the quarantined replicas. The result is false if there are
        none. A quarantined replica serves no clients, because its data differ from those of the
        others."""
        return await self._call(ops.alarms(), AlarmList, timeout_s, level)

    async def disarm(self, *, timeout_s: float | None = None) -> AlarmList:
        """Clears all alarms and quarantines, and returns those that were active.

        If the cause still exists, the alarm or quarantine returns. NOSPACE returns at once, and the
        quarantine of a replica that differs returns at the next comparison of all replicas.
        """
        deadline = self._backend.now() + self._limit(timeout_s)
        if found := await self.alarms(timeout_s=timeout_s):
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
            max(self._backend.keeper.timeout_s, default_s_min) if timeout_s is None else timeout_s
        )


def _blocking(
    method: Callable[Concatenate[AsyncAdmin, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate["Admin", P], T]:
    """Returns a method of Admin with the parameters and the docstring of the coroutine."""

    @wraps(method)
    def call(self: "Admin", /, *arguments: P.args, **options: P.kwargs) -> T:
        return run(method(self._admin, *arguments, **options))

    return call


class Admin(ProcessBound):
    """The calls of `client.admin` for the threaded client. AsyncAdmin describes them."""

    def __init__(self, backend: AdminBackend) -> None:
        self._admin = AsyncAdmin(backend)

    def __repr__(self) -> str:
        return f"<Admin of {self._admin._backend.discovery.addresses}>"

    @property
    def cluster_id(self) -> int:
        """The id of the cluster, or 0 if the client has not reached a node yet."""
        return self._admin.cluster_id

    known_nodes = _blocking(AsyncAdmin.known_nodes)
    status = _blocking(AsyncAdmin.status)
    members = _blocking(AsyncAdmin.members)
    member_add = _blocking(AsyncAdmin.member_add)
    member_promote = _blocking(AsyncAdmin.member_promote)
    member_remove = _blocking(AsyncAdmin.member_remove)
    member_update = _blocking(AsyncAdmin.member_update)
    member_change = _blocking(AsyncAdmin.member_change)
    move_leader = _blocking(AsyncAdmin.move_leader)
    check_replicas = _blocking(AsyncAdmin.check_replicas)
    token_add = _blocking(AsyncAdmin.token_add)
    tokens = _blocking(AsyncAdmin.tokens)
    token_revoke = _blocking(AsyncAdmin.token_revoke)
    compact = _blocking(AsyncAdmin.compact)
    hash = _blocking(AsyncAdmin.hash)
    leases = _blocking(AsyncAdmin.leases)
    revoke = _blocking(AsyncAdmin.revoke)
    alarms = _blocking(AsyncAdmin.alarms)
    disarm = _blocking(AsyncAdmin.disarm)
