"""Six voters elect a leader in the middle of a membership change (scenario B5, iv).

Some nodes have the change in their logs and an earlier term. The other nodes have a later term but
not the change. Some nodes of the first group may know that the change is committed, and then count
votes with the joint configuration. One node is down. In openraft#1796, the two groups refused each
other permanently.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import combinations
from typing import NamedTuple

import pytest

from metastore.node.raft.model import (
    ConfigurationChange,
    Entry,
    EntryType,
    HardState,
    Transition,
)
from metastore.node.tests.raft.change_group import changes
from metastore.node.tests.raft.raft_network import AS_A_NODE, Network
from metastore.node.tests.raft.raft_server import ELECTION_TIMEOUT_TICKS, Server, entries_of

pytestmark = pytest.mark.usefixtures("storage_mode")

TICKS_MAX = 8 * ELECTION_TIMEOUT_TICKS
SIX = (1, 2, 3, 4, 5, 6)
EARLY, LATE = 2, 4


class Case(NamedTuple):
    """A starting position.

    `voters` are the voters before the change; the rest of the six are learners. `holders` have the
    change in their logs, and `knowers` have applied it. `down` is the node that is down.
    """

    voters: tuple[int, ...]
    change: str
    holders: tuple[int, ...]
    knowers: tuple[int, ...]
    down: int


REMOVAL = (SIX, "r6")
REPLACEMENT = ((1, 2, 3), "v4 v5 v6 r1 r2 r3")
# Nodes in the same group differ only in their ids, so one order of each group is enough.
ALIKE = {REMOVAL: ((1, 2, 3, 4, 5), (6,)), REPLACEMENT: ((1, 2, 3), (4, 5, 6))}


def cases() -> Iterator[Case]:
    for (voters, change), parts in ALIKE.items():
        for holders in _first_of_each(parts):
            has_quorum = len(set(holders) & set(voters)) > len(voters) // 2
            for knowers in {(), holders[:1], holders} if has_quorum else {()}:
                for down in (1, 6):
                    yield Case(voters, change, holders, knowers, down)


def _first_of_each(parts: Sequence[Sequence[int]]) -> list[tuple[int, ...]]:
    found: list[tuple[int, ...]] = [()]
    for part in parts:
        found = [some + tuple(part[:count]) for some in found for count in range(len(part) + 1)]
    return found


def in_the_middle(case: Case) -> Network:
    change = ConfigurationChange(tuple(changes(case.change)), Transition.JOINT_IMPLICIT)
    log = (*entries_of([1]), Entry(EARLY, 2, EntryType.CONFIGURATION, change.encode()))
    learners = tuple(set(SIX) - set(case.voters))
    network = Network(
        *(
            Server(
                node,
                voters=case.voters,
                learners=learners,
                log=log if node in case.holders else log[:1],
                hard_state=HardState(
                    EARLY if node in case.holders else LATE, 0, 2 if node in case.knowers else 1
                ),
                **AS_A_NODE,
            )
            for node in SIX
        )
    )
    network.settle()  # nodes apply the entries that they know to be committed
    network.kill(case.down)
    return network


def elect_and_finish(case: Case) -> None:
    """Elects a leader and completes the change. Raises Broken if one of the two fails."""
    network = in_the_middle(case)
    network.wait(lambda: network.leader is not None, f"a leader of {case}", TICKS_MAX)
    network.decide(TICKS_MAX)
    if case.knowers:
        network.wait(lambda: is_left(network.running), f"the change of {case}", TICKS_MAX)


def is_left(servers: Iterable[Server]) -> bool:
    """Returns whether all remaining members have left the joint configuration."""
    configurations = [server.core.raft.configuration for server in servers]
    newest = min(configurations, key=lambda found: (found.is_joint, len(found.voters)))
    members = [one for one in servers if one.id in newest.all_ids()]
    return not newest.is_joint and all(one.core.raft.configuration == newest for one in members)


@pytest.mark.extended
def test_six_voters_elect_a_leader_during_a_membership_change_and_complete_it() -> None:
    found = list(cases())
    assert len(found) > 80
    for case in found:
        elect_and_finish(case)


def test_a_cluster_removing_one_of_six_voters_makes_progress_with_any_two_nodes_down() -> None:
    """The change is committed and applied on one node. Any two nodes are down."""
    for down in combinations(SIX, 2):
        network = in_the_middle(Case(*REMOVAL, (1, 2, 3, 4), (1,), down[0]))
        network.kill(down[1])
        network.decide(TICKS_MAX)
