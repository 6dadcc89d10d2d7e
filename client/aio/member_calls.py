"""The calls about the members, for asyncio: names, results and errors of the threaded client.

Changes are made by metastore/client/members.py, as for threads; what the arguments mean is written
in metastore/client/calls/member_calls.py.
"""

from abc import ABC, abstractmethod
from collections.abc import Sequence

from metastore.client import members
from metastore.client.calls.member_calls import change_limit, check_limit
from metastore.client.connections.pending_request import to_level
from metastore.client.member_results import LeaderMoved, Member, MemberList, ReplicaCheck
from metastore.client.results import BatchResult, decode_only
from metastore.transport.protocol import member_ops
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.member_ops import Change
from metastore.transport.protocol.schema import Operation


class MemberCalls(ABC):
    """A change returns the members as they are after it, by id."""

    _timeout_s: float

    @abstractmethod
    async def _do(
        self,
        operations: Sequence[Operation],
        timeout_s: float | None,
        level: ReadLevel = ReadLevel.LINEARIZABLE,
    ) -> list[BatchResult]: ...

    async def members(
        self, *, level: str = "linearizable", timeout_s: float | None = None
    ) -> tuple[Member, ...]:
        """Returns the members, sorted by node id, including those that have not joined yet. See
        metastore.Client.members."""
        results = await self._do([member_ops.members()], timeout_s, to_level(level))
        return decode_only(results, MemberList).members

    async def member_add(
        self,
        node_id: int,
        address: str,
        *,
        role: str = "voter",
        priority: int = 0,
        timeout_s: float | None = None,
    ) -> tuple[Member, ...]:
        """Adds a new node, which must then be started. See metastore.Client.member_add."""
        change = members.add(node_id, address, role=role, priority=priority)
        return await self.member_change([change], timeout_s=timeout_s)

    async def member_promote(
        self, node_id: int, *, force: bool = False, timeout_s: float | None = None
    ) -> tuple[Member, ...]:
        """Makes a learner a voter. See metastore.Client.member_promote."""
        changes = [members.promote(node_id)]
        return await self.member_change(changes, force=force, timeout_s=timeout_s)

    async def member_remove(
        self, *node_ids: int, force: bool = False, timeout_s: float | None = None
    ) -> tuple[Member, ...]:
        """Removes members permanently, all of them or none. See metastore.Client.member_remove."""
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
        """Changes the address or the priority of a member. See metastore.Client.member_update."""
        change = members.update(node_id, address=address, priority=priority)
        return await self.member_change([change], timeout_s=timeout_s)

    async def member_change(
        self, changes: Sequence[Change], *, force: bool = False, timeout_s: float | None = None
    ) -> tuple[Member, ...]:
        """Applies 1 to 16 changes, all of them or none. See metastore.Client.member_change."""
        done = await self._change(members.change_of(changes, force=force), timeout_s)
        return decode_only(done, MemberList).members

    async def move_leader(self, node_id: int = 0, *, timeout_s: float | None = None) -> int:
        """Transfers the leadership to another member, and returns the id of the new leader. See
        metastore.Client.move_leader."""
        done = await self._change(members.move_of(node_id), timeout_s)
        return decode_only(done, LeaderMoved).leader_id

    async def check_replicas(self, *, timeout_s: float | None = None) -> ReplicaCheck:
        """Compares the data of all replicas at one log entry. See
        metastore.Client.check_replicas."""
        limit_s = check_limit(self._timeout_s, timeout_s)
        return decode_only(await self._do([member_ops.check_replicas()], limit_s), ReplicaCheck)

    async def _change(self, operation: Operation, timeout_s: float | None) -> list[BatchResult]:
        return await self._do([operation], self._change_limit(timeout_s))

    def _change_limit(self, timeout_s: float | None) -> float:
        return change_limit(self._timeout_s, timeout_s)
