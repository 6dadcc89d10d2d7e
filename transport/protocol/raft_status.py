"""The record that a store, the status socket and the client all use for the state of Raft."""

from dataclasses import asdict, dataclass


@dataclass(frozen=True, slots=True)
class RaftStatus:
    """The Raft status of one node. The status socket returns these fields under the same names."""

    node_id: int
    term: int
    leader_id: int  # 0 if the leader is unknown
    state: str  # "leader" | "follower" | "candidate" | "pre-candidate" | "standalone"
    applied: int  # last applied index
    commit: int  # commit index

    def as_dict(self) -> dict[str, object]:
        """Returns the fields by name."""
        return asdict(self)
