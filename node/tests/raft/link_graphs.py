"""The 1,024 combinations in which the ten links between five nodes can work or fail. Contains no
tests.

    for graph in GRAPHS: has_connected_quorum(graph)

The ids of the nodes make no difference to Raft. Therefore one graph represents all graphs that
differ only in the numbering. The exceptions are nodes with a special role, which are marked.
"""

from collections.abc import Iterator
from itertools import combinations, permutations

IDS = (1, 2, 3, 4, 5)
LINKS = tuple(combinations(IDS, 2))
QUORUMS = tuple(combinations(IDS, 3))

type Link = tuple[int, int]  # the lower id first
type Graph = frozenset[Link]
type Marked = tuple[Graph, frozenset[int]]

GRAPHS: tuple[Graph, ...] = tuple(
    frozenset(link for place, link in enumerate(LINKS) if number >> place & 1)
    for number in range(1 << len(LINKS))
)


def has_connected_quorum(graph: Graph) -> bool:
    """Returns whether any three nodes are all connected to each other."""
    return any(graph.issuperset(combinations(quorum, 2)) for quorum in QUORUMS)


def who_reaches_a_quorum(graph: Graph) -> list[int]:
    """Returns the nodes that are connected to at least two others."""
    return [node for node in IDS if sum(node in link for link in graph) >= 2]


def neighbours(graph: Graph, node: int) -> set[int]:
    return {one for link in graph if node in link for one in link} - {node}


def up_to_renumbering(marked_count: int) -> Iterator[Marked]:
    """Yields every graph with `marked_count` marked nodes among 2 to 5. If graphs differ only in
    the numbering of 2 to 5, yields only the first.
    """
    renumberings = [dict(zip(IDS, (1, *order), strict=True)) for order in permutations(IDS[1:])]
    seen: set[Marked] = set()
    for graph in GRAPHS:
        for marked in map(frozenset, combinations(IDS[1:], marked_count)):
            if (graph, marked) not in seen:
                seen |= {_renumbered(graph, marked, new) for new in renumberings}
                yield graph, marked


def _renumbered(graph: Graph, marked: frozenset[int], new: dict[int, int]) -> Marked:
    links = ((new[one], new[other]) for one, other in graph)
    return frozenset((min(link), max(link)) for link in links), frozenset(new[n] for n in marked)
