"""Calls about the members of the cluster: list them, change them, and move the leadership.

If no reply arrives, the client sends the request again until its time limit, even if the leader
changes. A change that is already in effect succeeds. Only `move_leader` without a node id is not
sent again.
"""

from collections.abc import Sequence

from metastore.client import members
from metastore.client.calls.caller import Caller
from metastore.client.connections.pending_request import to_level
from metastore.client.member_results import LeaderMoved, Member, MemberList, ReplicaCheck
from metastore.client.results import BatchResult, decode_only
from metastore.transport.protocol import member_ops
from metastore.transport.protocol.member_ops import Change
from metastore.transport.protocol.schema import Operation

# The minimum default time limits, in seconds. A change needs two commits and, if the leader must
# first transfer its leadership, an election.
CHANGE_S_MIN = 15.0
CHECK_S_MIN = 60.0


class MemberCalls(Caller):
    """Calls about the members of the cluster. Each change returns the new members, sorted by node
    id.

    timeout_s: the time limit in seconds. If None, a change can take as long as the limit of the
        client, but at least 15 seconds.
    force: makes the change even if the voters that answer now would have no majority afterwards.
        Default: False.

    If the leader refuses a change, the call raises InvalidRequest or RequestRefused. The `code` of
    RequestRefused is 5 if the member does not exist, and 9 if the change is not possible now. After
    OutcomeUnknown, the program can repeat the same change.
    """

    def members(
        self, *, level: str = "linearizable", timeout_s: float | None = None
    ) -> tuple[Member, ...]:
        """Returns the members, sorted by node id, including those that have not joined yet.
        `known_nodes` works without a leader."""
        results = self._do([member_ops.members()], timeout_s, to_level(level))
        return decode_only(results, MemberList).members

    def member_add(
        self,
        node_id: int,
        address: str,
        *,
        role: str = "voter",
        priority: int = 0,
        timeout_s: float | None = None,
    ) -> tuple[Member, ...]:
        """Adds a new node, which must then be started. A new voter receives all data before it
        votes.

        address: the address of the node, HOST or HOST:PORT.
        role: "voter", "learner" or "witness".
        priority: the leadership moves to the voter with the highest priority. Default: 0.
        """
        change = members.add(node_id, address, role=role, priority=priority)
        return self.member_change([change], timeout_s=timeout_s)

    def member_promote(
        self, node_id: int, *, force: bool = False, timeout_s: float | None = None
    ) -> tuple[Member, ...]:
        """Makes a learner a voter. The leader refuses this change until the learner has caught
        up."""
        changes = [members.promote(node_id)]
        return self.member_change(changes, force=force, timeout_s=timeout_s)

    def member_remove(
        self, *node_ids: int, force: bool = False, timeout_s: float | None = None
    ) -> tuple[Member, ...]:
        """Removes members permanently, all of them or none. The removed ids can never be used
        again. The leader refuses this change if the remaining voters that answer are no majority,
        unless `force` is True."""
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
        """Changes the address or the priority of a member. Arguments that are None change
        nothing. A node also reports its own address at every start."""
        change = members.update(node_id, address=address, priority=priority)
        return self.member_change([change], timeout_s=timeout_s)

    def member_change(
        self, changes: Sequence[Change], *, force: bool = False, timeout_s: float | None = None
    ) -> tuple[Member, ...]:
        """Applies 1 to 16 changes, all of them or none. `metastore.client.members` creates the
        changes."""
        done = self._change(members.change_of(changes, force=force), timeout_s)
        return decode_only(done, MemberList).members

    def move_leader(self, node_id: int = 0, *, timeout_s: float | None = None) -> int:
        """Transfers the leadership to another member, and returns the id of the new leader. If
        `node_id` is 0, the leader chooses the most suitable member."""
        done = self._change(members.move_of(node_id), timeout_s)
        return decode_only(done, LeaderMoved).leader_id

    def check_replicas(self, *, timeout_s: float | None = None) -> ReplicaCheck:
        """Compares the data of all replicas at one log entry. Each node reads all its data for
        this, while it continues to serve requests. If `timeout_s` is None, the limit of the client
        applies, but at least 60 seconds."""
        limit_s = check_limit(self._timeout_s, timeout_s)
        return decode_only(self._do([member_ops.check_replicas()], limit_s), ReplicaCheck)

    def _change(self, operation: Operation, timeout_s: float | None) -> list[BatchResult]:
        return self._do([operation], self._change_limit(timeout_s))

    def _change_limit(self, timeout_s: float | None) -> float:
        return change_limit(self._timeout_s, timeout_s)


def check_limit(client_s: float, timeout_s: float | None) -> float:
    """Returns the seconds that a comparison of the replicas may take: `timeout_s` or, if it is
    None, `client_s` but at least 60. `client_s` is the time limit of the client."""
    return max(client_s, CHECK_S_MIN) if timeout_s is None else timeout_s


def change_limit(client_s: float, timeout_s: float | None) -> float:
    """Returns the seconds that a change may take: `timeout_s` or, if it is None, `client_s` but at
    least 15. `client_s` is the time limit of the client."""
    return max(client_s, CHANGE_S_MIN) if timeout_s is None else timeout_s
