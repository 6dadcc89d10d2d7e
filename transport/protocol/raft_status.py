"""The record that a store, the status socket and the client all use for the state of Raft."""

from dataclasses import asdict, dataclass
from typing import Literal, TypeAlias

RaftStateName: TypeAlias = Literal["leader", "follower", "candidate", "pre-candidate", "standalone"]


@dataclass(frozen=True, slots=True)
class RaftStatus:
    """The Raft status of one node. The status socket returns these fields under the same names.

    Attributes:
        node_id: The ID of this node, or 0 if it is still waiting for a cluster to assign one.
        term: The node's current Raft term.
        leader_id: The ID of the leader, or 0 if the node has not heard from a leader within the
            election timeout. A leader names itself.
        state: "leader", "follower", "candidate" or "pre-candidate". A store that has no Raft node
            reports "standalone".
        applied: The index of the last log entry that the node has applied to its store.
        commit: The index of the last log entry that the node knows to be committed.
    """

    node_id: int
    term: int
    leader_id: int
    state: RaftStateName
    applied: int
    commit: int

    def as_dict(self) -> dict[str, object]:
        """Returns the fields by name."""
        return asdict(self)
