"""The ingredients of a lifecycle run. Each seed draws a subset, so that none hides the others."""

import random
from collections.abc import Iterable
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

from integration.simulator.network import NetworkConditions
from integration.simulator.simulation import Simulation


class Origin(StrEnum):
    ONE_NODE = "one node"
    BOOTSTRAP = "bootstrap"
    RESTORE = "restore"


class Change(StrEnum):
    ADD = "add"
    ADD_JOINTLY = "add jointly"
    REMOVE = "remove"
    MOVE = "move"
    REPLACE_DISK = "replace disk"
    RETURN_TO_DISK = "return to an earlier disk"
    SWAP_JOINTLY = "swap jointly"
    REMOVE_BY_FORCE = "remove by force"
    TRANSFER = "transfer"


class Absence(StrEnum):
    """The ways in which a node misses changes."""

    DOWN = "down"
    FROZEN = "frozen"
    CUT_OFF = "cut off"


class Moment(StrEnum):
    """The changes of a node's state at which a fault can strike."""

    CANDIDATE = "campaigning"
    ELECTED = "just elected"
    LISTED = "listed, but not told so"
    ENROLLED = "just enrolled"
    REGISTERED = "just registered"
    FIRST_SNAPSHOT = "at its first snapshot"
    PROMOTED = "just promoted"
    CHANGE_STORED = "storing a change"
    CHANGE_APPLIED = "applying a change"
    REPLAY = "replaying"


class Fault(StrEnum):
    CRASH = "crash"
    CRASH_AT_DISK = "crash between disk operations"
    STALE_MAJORITY = "stale majority"
    BARE_MAJORITY = "bare majority"
    OLD_DISK = "old disk"
    ONE_WAY_CUTS = "one-way cuts"


@dataclass(frozen=True, slots=True)
class LifecycleOptions:
    """`leaks` is the share of partitions that registrations can cross. `slowness_s` delays the
    writes of some disks, and each turn of a replay. With `has_small_appends`, a node that catches
    up passes through every member list."""

    origin: Origin
    size: int
    has_late_member: bool
    settings: dict[str, Any]
    network: NetworkConditions
    steps: int
    changes: tuple[Change, ...]
    absences: tuple[Absence, ...]
    faults: tuple[Fault, ...]
    moments: tuple[Moment, ...]
    leaks: float
    slowness_s: float
    has_unheard_bootstrap: bool = False
    has_small_appends: bool = False

    def describe(self) -> str:
        late = " with a late member" if self.has_late_member else ""
        unheard = " after an unheard one" if self.has_unheard_bootstrap else ""
        return (
            f"{self.origin}{unheard}, size {self.size}{late}, {self.settings['engine']}, "
            f"sync {self.settings['sync']}, {self.steps} steps; "
            f"changes: {', '.join(sorted(set(self.changes)))}; "
            f"absences: {', '.join(sorted(set(self.absences)))}; "
            f"faults: {', '.join(self.faults)}; moments: {', '.join(self.moments)}"
        )


def draw_lifecycle(seed: int | str) -> LifecycleOptions:
    rng = Simulation(seed).rng("lifecycle")
    origin = rng.choice(list(Origin))
    size = 1 if origin is Origin.ONE_NODE else rng.choice((2, 3, 3, 3, 3, 3, 4, 5))
    return LifecycleOptions(
        origin=origin,
        size=size,
        has_late_member=size >= 3 and rng.random() < 0.5,
        settings={
            "engine": rng.choice(("memory", "memory", "rocksdb")),
            "sync": rng.choice(("always", "always", "interval", "never")),
            "sync_interval_ms": rng.choice((100, 5000)),
            "snapshot_entries": rng.choice((5, 20, 1000, 1000)),
            "snapshot_trailing_entries": rng.choice((0, 3, 1000)),
            # Most events of a run are ticks and heartbeats.
            "heartbeat_ms": 200,
            "tick_ms": 200,
        },
        network=_draw_network(rng),
        steps=rng.randint(10, 20),
        changes=_subset(rng, (*Change, Change.REPLACE_DISK, Change.RETURN_TO_DISK), 0.5),
        absences=_subset(rng, (*Absence, Absence.FROZEN), 0.5),
        faults=_subset(rng, Fault, 0.8),
        moments=_subset(rng, Moment, 0.5),
        leaks=rng.choice((0.0, 0.5, 1.0, 1.0)),
        slowness_s=rng.choice((0.0, 0.05, 0.2)),
        has_unheard_bootstrap=origin is Origin.BOOTSTRAP and rng.random() < 0.4,
        has_small_appends=rng.random() < 0.4,
    )


def _draw_network(rng: random.Random) -> NetworkConditions:
    delay_s_max = rng.choice((0.002, 0.002, 0.02))
    if rng.random() < 0.6:
        return NetworkConditions(delay_s_max=delay_s_max)
    return NetworkConditions(
        delay_s_max=delay_s_max,
        loss=rng.choice((0.0, 0.03)),
        duplication=0.05,
        straggling=rng.choice((0.01, 0.05)),
        straggler_s=rng.choice((1.0, 8.0, 20.0)),
        keeps_order=False,
    )


def _subset[T](rng: random.Random, items: Iterable[T], share: float) -> tuple[T, ...]:
    """Returns about this share of the items, and at least one. A repeated item is more likely."""
    items = list(items)
    return tuple(item for item in items if rng.random() < share) or (rng.choice(items),)
