"""No combination of logs and terms may prevent an election (scenario B5).

The possible deadlock: one node has the longer log and an earlier term, and the other has a later
term and the shorter log. Neither grants the other its pre-vote. The tests try all terms and logs
within limits that cover every relation between two nodes. METASTORE_PREVOTE_TERMS=4 also tries more
terms, every order of three nodes, and their last votes.
"""

import os
import random
from collections.abc import Iterator, Sequence
from itertools import combinations_with_replacement, product
from typing import Any

import pytest

from metastore.node.raft.model import HardState
from metastore.node.tests.raft.raft_checks import Broken
from metastore.node.tests.raft.raft_network import AS_A_NODE, Network
from metastore.node.tests.raft.raft_server import ELECTION_TIMEOUT_TICKS, Server

VARIABLE = "METASTORE_PREVOTE_TERMS"
IS_LONG = VARIABLE in os.environ
TERMS_MAX = int(os.environ.get(VARIABLE, "3"))
LENGTHS = (1, 2, 3)
# An election timeout takes one to two of these units, and a vote may be split several times.
TICKS_MAX = 8 * ELECTION_TIMEOUT_TICKS
THREE = (1, 2, 3)

type Settings = dict[str, Any]
type Position = tuple[int, tuple[int, ...]]  # a node's term, and the terms of its log entries

# Possible settings of members while a cluster is being reconfigured (etcd#8501).
BEFORE: Settings = {"pre_vote": False, "check_quorum": True}
OTHER: Settings = {"pre_vote": True, "check_quorum": False}
NOW: Settings = {"pre_vote": True, "check_quorum": True}

pytestmark = [pytest.mark.timeout(0 if IS_LONG else 400), pytest.mark.usefixtures("storage_mode")]


def positions(lengths: Sequence[int] = LENGTHS) -> list[Position]:
    """Returns every term with every possible end of a log in that term. If two entries have the
    same index and term, all entries before them are equal, as Raft guarantees.
    """
    return [
        (term, (1,) * (length - 1) + (last_term,))
        for term in range(1, TERMS_MAX + 1)
        for last_term in range(1, term + 1)
        for length in lengths
    ]


def ticks_to_elect(
    group: Sequence[Position],
    settings: Sequence[Settings] = (NOW, NOW, NOW),
    voted_for: Sequence[int] = (0, 0, 0),
) -> int:
    """Starts those of three voters that have a position. Returns the ticks until a leader is
    elected, or raises Broken.
    """
    network = Network(
        *(
            Server(
                node,
                voters=THREE,
                log=log,
                hard_state=HardState(term, vote, 0),
                random=random.Random(node),
                **{**AS_A_NODE, **own},
            )
            for node, (term, log), own, vote in zip(THREE, group, settings, voted_for, strict=False)
        )
    )
    return network.wait(lambda: network.leader is not None, f"a leader of {group}", TICKS_MAX)


def groups_of(count: int, lengths: Sequence[int] = LENGTHS) -> Iterator[tuple[Position, ...]]:
    """Yields groups of nodes. Nodes differ only in their ids and timeouts, so one order of each
    group is enough. The long test uses all orders.
    """
    if IS_LONG:
        return product(positions(lengths), repeat=count)
    return combinations_with_replacement(positions(lengths), count)


def stuck(groups: Iterator[tuple[Position, ...]]) -> list[tuple[Position, ...]]:
    """Returns the groups that elected no leader."""
    found = []
    for group in groups:
        try:
            ticks_to_elect(group)
        except Broken:
            found.append(group)
    return found


@pytest.mark.long
@pytest.mark.parametrize("count", [2, 3])
def test_three_nodes_elect_a_leader_with_every_combination_of_terms_and_logs(count: int) -> None:
    """Two of three nodes are tested as well, because they are a majority without the help of the
    third.
    """
    assert stuck(groups_of(count)) == []


EARLY_TERM: Position = (1, (1,))
LATE_TERM: Position = (3, (1,))


RESTARTED = [NOW, NOW | {"election_timeout_ticks": 2 * TICKS_MAX}]


def test_a_node_is_elected_with_the_vote_of_a_node_in_an_earlier_term() -> None:
    """Case (ii). The restarted node has a long timeout. Any other node would start a pre-vote
    itself and so receive the later term.
    """
    ticks_to_elect((LATE_TERM, EARLY_TERM), RESTARTED)


@pytest.mark.long
@pytest.mark.parametrize(
    "settings", list(product((BEFORE, OTHER, NOW), repeat=2)), ids=lambda pair: ""
)
def test_a_cluster_with_mixed_pre_vote_and_quorum_check_settings_elects_a_leader(
    settings: Sequence[Settings],
) -> None:
    for count in (2, 3) if IS_LONG else (2,):
        for group in groups_of(count, (1, 2)):
            ticks_to_elect(group, (*settings, NOW))


@pytest.mark.long
def test_votes_of_earlier_terms_do_not_prevent_an_election() -> None:
    lengths = LENGTHS if IS_LONG else (1,)
    for group in groups_of(2, lengths):
        for votes in product((0, *THREE), repeat=2):
            ticks_to_elect(group, voted_for=votes)
