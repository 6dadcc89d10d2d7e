"""Draws all faults of a run from its seed before the run starts.

The same arguments give the same schedule. The leader at the time of a fault is not known in
advance, so "leader" is a possible target instead of a node id. A storm consists of one to three
overlapping faults. At the end of a storm, everything is healed. This module does not touch any
process.
"""

import random
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

# The relative frequency of each kind.
WEIGHTS = {
    "kill": 40,
    "pause": 14,
    "partition": 22,
    "lost replies": 5,
    "clients cut off": 4,
    "clock jump": 6,
    "full disk": 3,
    "client pause": 5,
    "transfer": 3,
    "rolling restart": 1,
    "damaged log": 1,
    "slow syncs": 3,
    "lost large packets": 1,
}
TARGETS = {
    "kill": {"one": 4, "leader": 4, "majority": 2, "all": 2},
    "pause": {"one": 3, "leader": 4, "all": 1},
    "partition": {"halves": 3, "one way": 3, "leader alone": 4, "leader mute": 2, "bridge": 2},
    "lost replies": {"leader": 2, "one": 1, "all": 1},
    "clients cut off": {"leader": 2, "one": 1},
    "clock jump": {"one": 1, "all": 1},
    "slow syncs": {"leader": 2, "follower": 1, "all": 1},
    "lost large packets": {"leader": 2, "follower": 1},
}
# These faults need a healthy cluster, and last as long as their checks need.
ALONE = ("damaged log", "rolling restart", "slow syncs", "lost large packets")
# By target. A sync of 15 s exceeds the bound for a write, so no write may wait for that disk.
SYNCS_S = {"leader": (3.0, 15.0), "follower": (3.0, 15.0), "all": (0.3, 1.2)}
JUMPS_S = (-86_400 * 365, -3600, -30, -1, 1, 30, 3600, 86_400 * 365 * 5)
SECONDS = {
    "pause": (0.8, 10.0),
    "client pause": (1.0, 12.0),
    "partition": (1.0, 8.0),
    "full disk": (2.0, 8.0),
}
SECONDS_OTHERWISE = (0.3, 4.0)


@dataclass(frozen=True, slots=True)
class Fault:
    """One fault. `delay_s` is the time from the beginning of the storm to the fault, and `seconds`
    its duration. `draw`, from [0, 1), selects a target that is known only at run time. `jump_s` is
    the offset of a clock jump, and `sync_s` the duration of a slow sync.
    """

    kind: str
    target: str
    delay_s: float
    seconds: float
    draw: float
    jump_s: int = 0
    sync_s: float = 0.0

    def __str__(self) -> str:
        what = f"{self.kind} ({self.target})" if self.target else self.kind
        return f"{what} at {self.delay_s:.1f} s for {self.seconds:.1f} s"


@dataclass(frozen=True, slots=True)
class Storm:
    """Several faults, followed by `calm_s` seconds without faults. If `waits` is set, the calm
    period begins only when the cluster works again.
    """

    number: int
    faults: tuple[Fault, ...]
    waits: bool
    calm_s: float


def storms(seed: int, pause_s_max: float = 10.0) -> Iterator[Storm]:
    """Yields storms without end. `pause_s_max` limits the length of pauses, partitions and other
    faults in seconds.
    """
    rng = random.Random(f"schedule {seed}")
    number = 0
    while True:
        number += 1
        first = _fault(rng, 0.0, pause_s_max)
        faults = [first]
        if first.kind not in ALONE:
            for _ in range(rng.choices((0, 1, 2), (5, 3, 2))[0]):
                another = _fault(rng, rng.uniform(0.0, first.seconds), pause_s_max)
                if another.kind not in ALONE:
                    faults.append(another)
        waits = first.kind in ALONE or rng.random() < 0.7
        yield Storm(number, tuple(faults), waits, rng.uniform(0.5, 4.0))


def _fault(rng: random.Random, delay_s: float, seconds_max: float) -> Fault:
    kind = _weighted(rng, WEIGHTS)
    target = _weighted(rng, TARGETS[kind]) if kind in TARGETS else ""
    low, high = SECONDS.get(kind, SECONDS_OTHERWISE)
    # Short faults are more frequent than long ones.
    seconds = min(low * (high / low) ** rng.random(), max(low, seconds_max))
    sync_s = rng.choice(SYNCS_S[target]) if kind == "slow syncs" else 0.0
    return Fault(kind, target, delay_s, seconds, rng.random(), rng.choice(JUMPS_S), sync_s)


def _weighted(rng: random.Random, weights: dict[str, int]) -> str:
    return rng.choices(list(weights), list(weights.values()))[0]


type Pair = tuple[int, int]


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
