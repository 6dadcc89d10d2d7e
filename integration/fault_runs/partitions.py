"""Computes the links that each kind of partition cuts, as pairs (from, to). Pure functions."""

from collections.abc import Sequence

Pair = tuple[int, int]


def cut_pairs(kind: str, nodes: Sequence[int], leader: int, draw: float) -> set[Pair]:
    """Returns the links to cut. `draw` is a number in [0, 1) that selects the affected nodes other
    than the leader."""
    others = [node for node in nodes if node != leader]
    first = int(draw * len(others))
    turned = others[first:] + others[:first]
    if kind == "halves":
        minority = set(turned[: (len(nodes) - 1) // 2])
        return _between(minority, set(nodes) - minority)
    if kind == "one way":
        return {(turned[0], node) for node in nodes if node != turned[0]}
    if kind == "leader alone":
        return _between({leader}, set(others))
    if kind == "leader mute":
        return {(leader, other) for other in others}
    if kind == "bridge":  # one node reaches both sides, which cannot reach each other
        half = len(turned) // 2
        return _between({leader, *turned[1:half]}, set(turned[max(1, half) :]))
    raise ValueError(f"there is no partition called {kind!r}")


def _between(some: set[int], others: set[int]) -> set[Pair]:
    return {pair for a in some for b in others for pair in ((a, b), (b, a))}
