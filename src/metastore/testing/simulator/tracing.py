"""Writes a run as text: one aligned line for each step that changed something, and for each fault.

The trace helps developers who replay a seed. The trace only reads the cluster and changes nothing.

       4.2131   1 L   12  45/45  45  s1 | 2 f   12  45/45  44  s1 | 3 down | node 2 turns

The columns of a node are: its id, role, term, commit index/last index, applied index, and the
voters according to its own log. The role is L for leader, f for follower, c for candidate, and p
for pre-candidate. A lower-case z is a paused node.
"""

from collections.abc import Callable

from metastore.node.raft.model import Role
from metastore.testing.simulator.cluster import SimulatedCluster
from metastore.testing.simulator.machine.node import SimulatedNode

_LETTERS = {
    Role.LEADER: "L",
    Role.FOLLOWER: "f",
    Role.CANDIDATE: "c",
    Role.PRE_CANDIDATE: "p",
}


def describe_node(node: SimulatedNode) -> str:
    if node.loop is None:
        reason = type(node.ended_by).__name__ if node.ended_by is not None else ""
        return f"{node.node_id} down {reason}".ljust(34)
    core = node.real.core
    letter = "z" if node.is_asleep else _LETTERS[core.role]
    voters = "".join(map(str, sorted(core.raft.configuration.all_voters)))
    index = f"{core.commit_index}/{core.last_index}"
    applied = node.real.store.last_applied
    return f"{node.node_id} {letter} {core.term:4} {index:>9} {applied:4} v{voters:7}".ljust(34)


class Trace:
    """Call this after every step. `line` describes a fault and is "" for a step."""

    def __init__(self, write: Callable[[str], None]) -> None:
        self._write = write
        self._last_state = ""

    def __call__(self, cluster: SimulatedCluster, line: str) -> None:
        now = f"{cluster.simulation.now:10.4f}"
        if line:
            self._write(f"{now}  ---- {line}")
            return
        state = " | ".join(describe_node(node) for _, node in sorted(cluster.nodes.items()))
        if state != self._last_state:
            self._last_state = state
            self._write(f"{now}  {state} | {cluster.simulation.last}")
