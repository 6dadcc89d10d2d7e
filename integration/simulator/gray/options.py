"""The ingredients of a gray run. Each seed draws a subset, so that none hides the others."""

from dataclasses import dataclass
from enum import StrEnum

from integration.simulator.simulation import Simulation

FOLDERS_SHARE = 0.08


class Gray(StrEnum):
    SLOW_SYNCS = "slow syncs"
    HICCUPS = "hiccups"
    HUNG_DISK = "hung disk"
    LARGE_MESSAGES_LOST = "large messages lost"
    NARROW_LINK = "narrow link"
    SILENT_CONNECTION = "silent connection"
    BURSTS = "bursts"  # no fault: the cluster is merely busy


OF_DISKS = (Gray.SLOW_SYNCS, Gray.SLOW_SYNCS, Gray.SLOW_SYNCS, Gray.HICCUPS, Gray.HUNG_DISK)
OF_LINKS = (Gray.NARROW_LINK, Gray.SILENT_CONNECTION)


@dataclass(frozen=True, slots=True)
class GrayOptions:
    """`ordinary_share` is the share of incidents that include a crash, a pause or a partition.
    With `has_priority`, the first leader has the highest priority."""

    size: int
    is_folder: bool
    engine: str
    election_timeout_ms: int
    round_trip_s: float
    has_priority: bool
    write_every_s: float
    kinds: tuple[Gray, ...]
    ordinary_share: float
    incidents: int

    def describe(self) -> str:
        shape = "a folder" if self.is_folder else f"{self.size} nodes"
        priority = ", a priority" if self.has_priority else ""
        return (
            f"{shape}, {self.engine}, timeout {self.election_timeout_ms} ms, "
            f"round trip {self.round_trip_s} s{priority}, a write every {self.write_every_s} s; "
            f"faults: {', '.join(self.kinds)}"
        )


def draw_gray(seed: int | str) -> GrayOptions:
    rng = Simulation(seed).rng("gray")
    is_folder = rng.random() < FOLDERS_SHARE
    size = 1 if is_folder else rng.choice((1, 2, 3, 3, 3, 3, 3, 3, 4, 5, 5))
    has_priority = size > 1 and rng.random() < 0.2
    kinds = [*OF_DISKS, Gray.BURSTS]
    if size > 1:
        kinds += OF_LINKS
    # A known limit: a leader with a priority and such a link returns once a minute.
    if size > 1 and not has_priority:
        kinds += [Gray.LARGE_MESSAGES_LOST] * 2
    return GrayOptions(
        size=size,
        is_folder=is_folder,
        engine=rng.choice(("memory", "memory", "rocksdb")),
        election_timeout_ms=1000 if is_folder else rng.choice((1000, 1000, 1000, 1000, 3000)),
        round_trip_s=0.0 if is_folder else rng.choice((0.0, 0.0, 0.0, 0.1, 0.3)),
        has_priority=has_priority,
        write_every_s=rng.choice((0.5, 0.5, 0.5, 2.0)),
        kinds=tuple(rng.sample(kinds, rng.randint(1, 3))),
        ordinary_share=0.0 if is_folder else rng.choice((0.0, 0.5, 1.0)),
        incidents=rng.randint(1, 3),
    )
