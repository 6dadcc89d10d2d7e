"""The options of one run, drawn from the seed: size, engine, network, clocks, settings and faults.

This is swarm testing: each run has only a few kinds of faults, and their strength is drawn too. If
all faults occurred in every run, they would hide each other. The options are plain values.
nemesis.py and run.py use them.
"""

import random
from dataclasses import dataclass, field
from typing import Any

from integration.simulator.network import NetworkConditions, ProcessorConditions
from integration.simulator.simulation import Simulation
from metastore.client.leases.gate import WAITERS_MAX
from metastore.node.services.lease_clock import CHECKPOINT_INTERVAL_S, CHECKPOINT_TTL_MIN_S

KILLS = ("kill", "power", "power at an operation", "kill all", "power of all", "stop")
CUTS = ("partition", "one-way cut", "isolated leader", "bridge", "lonely node")
SLEEPS = ("sleep", "sleeping leader", "clock jump")
DISKS = ("slow disk", "failing sync", "full disk", "bit rot")
CHANGES = ("transfer", "new member", "removed member", "emptied disk", "learner")
# Drawn separately, so that the other faults of a seed stay the same.
BOOTSTRAPS = ("other bootstrap",)
# Drawn from their own random numbers, so that runs of other seeds stay the same.
ONE_REACHED, RESET = "one reached node", "reset"
KINDS = (*KILLS, *CUTS, *SLEEPS, *DISKS, *CHANGES)
RECIPES = (
    "lock",
    "semaphore",
    "lead",
    "queue",
    "counter",
    "barrier",
    "registry",
    "replica",
    "rate limit",
)
CROWDED_RECIPES = ("lock", "semaphore", "rate limit")  # these can have several callers per process

MIXED_SHARE = 0.5  # the share of runs in which each start of a node has its own settings
LONG_LEASES_SHARE = 0.1  # the share of runs that last until the time of leases is recorded
RECIPES_SHARE = 0.25  # the share of runs that draw recipes, which take twice as long
PROPERTIES_SHARE = 0.4  # the share of runs with recipes that also send messages with properties
EXCLUSION_SHARE = 0.65  # the share of suitable runs that are made to check mutual exclusion
CROWDS_SHARE = 0.3  # the share of suitable runs with more callers than the gate has places
DEPLOYMENTS_SHARE = 0.15
FOLDERS_SHARE = 0.1
BOOTSTRAPS_SHARE = 0.3  # the share of runs with these faults


@dataclass(slots=True)
class Options:
    """`fault_s` is the duration of the faults in simulated seconds. `pause_s` is the average pause
    between two faults. With `mixed_settings`, each start of a node draws settings that replace
    `settings`. The TTLs of plain leases are drawn from `ttls_s`."""

    size: int = 3
    engine: str = "memory"
    network: NetworkConditions = field(default_factory=NetworkConditions)
    processor: ProcessorConditions = field(default_factory=ProcessorConditions)
    settings: dict[str, Any] = field(default_factory=dict)
    kinds: tuple[str, ...] = ()
    fault_s: float = 10.0
    pause_s: float = 1.0
    lasting_s: float = 4.0  # the longest time until a fault is undone
    clients: int = 4
    watchers: int = 2
    recipes: tuple[str, ...] = ()
    recipe_ttl_s: int = 2
    queue_limit: int | None = None
    callers: int = 1  # the tasks of one process for each of CROWDED_RECIPES
    gate_places: int = WAITERS_MAX  # how many of them may wait in the store's queue
    ttls_s: range = range(1, 5)
    lease_holders: int = 1
    mixed_settings: bool = False
    deployment_size: int = 0  # the machines of deployment.py; 0 leaves it out
    has_folder: bool = False  # whether the run also plays folder.py

    @property
    def has_correct_clocks(self) -> bool:
        """Whether no clock drifts or jumps. Otherwise, a lease can expire early."""
        return not self.processor.drift_max and "clock jump" not in self.kinds

    @property
    def may_have_quota(self) -> bool:
        return self.mixed_settings or bool(self.settings.get("quota_bytes"))

    def describe(self) -> str:
        network, kinds = self.network, ", ".join(self.kinds) or "none"
        crowd = f"; {self.callers} callers, gate of {self.gate_places}" if self.callers > 1 else ""
        return (
            f"{self.size} nodes, {self.engine}, {self.clients} clients, {self.watchers} watchers, "
            f"{self.fault_s:.0f} s; loss {network.loss:.3f}, doubled {network.duplication:.3f}, "
            f"stragglers {network.straggling:.3f}, drift {self.processor.drift_max:.3f}; "
            f"{'mixed' if self.mixed_settings else 'equal'} settings, TTLs to {self.ttls_s[-1]} s; "
            f"faults: {kinds}; recipes: {', '.join(self.recipes) or 'none'}{crowd}"
        )


def draw(seed: int | str, *, engine: str | None = None) -> Options:
    """Draws the options of this seed. `engine` replaces the drawn engine."""
    simulation = Simulation(seed)
    rng = simulation.rng("options")
    drawn_engine = simulation.rng("engine").choice(("memory", "memory", "rocksdb"))
    size = rng.choice((3, 3, 3, 3, 3, 5, 5, 4, 2, 1))
    bootstrap_kinds = BOOTSTRAPS if simulation.rng("bootstraps").random() < BOOTSTRAPS_SHARE else ()
    recipes = _recipes(simulation.rng("recipes"))
    if "queue" in recipes and simulation.rng("queue operator").choice((False, True)):
        recipes += ("operator",)
    if recipes and simulation.rng("properties").random() < PROPERTIES_SHARE:
        recipes += ("properties",)
    options = Options(
        size=size,
        engine=engine or drawn_engine,
        network=_network(rng),
        processor=ProcessorConditions(
            wake_s_max=rng.choice((0.0001, 0.0005, 0.02)),
            drift_max=rng.choice((0.0, 0.0, 0.01, 0.05)),
            floors_scale=simulation.rng("floors").choice((1e-4, 1e-3, 1e-2)),
        ),
        settings=_settings(rng),
        kinds=_kinds(rng) + bootstrap_kinds + _reach(simulation.rng("reach")),
        fault_s=rng.uniform(1.0, 6.0),
        pause_s=rng.choice((0.3, 0.6, 1.2, 2.5)),
        clients=1 if recipes else rng.choice((1, 1, 2, 3, 5)),
        watchers=rng.choice((0, 1, 2, 3)),
        recipes=recipes,
        queue_limit=simulation.rng("queue limit").choice((None, 1, 2)),
        deployment_size=_deployment_size(simulation.rng("deployment size")),
        has_folder=simulation.rng("has folder").random() < FOLDERS_SHARE,
    )
    options.mixed_settings = simulation.rng("mixed").random() < MIXED_SHARE
    _draw_leases(options, simulation.rng("leases"))
    _draw_exclusion(options, simulation.rng("exclusion"))
    _draw_crowd(options, simulation.rng("crowd"))
    return options


def _draw_crowd(options: Options, rng: random.Random) -> None:
    """Lets some runs hold callers back at the gate. The gate is made small, because a crowd that
    fills the real one would make a run too slow."""
    is_suitable = any(recipe in CROWDED_RECIPES for recipe in options.recipes)
    if is_suitable and rng.random() < CROWDS_SHARE:
        options.gate_places = rng.randint(1, 3)
        options.callers = options.gate_places + rng.randint(1, 3)


def _draw_exclusion(options: Options, rng: random.Random) -> None:
    """Lets some runs check that a cluster's lock and election have one holder, which needs correct
    clocks and time for an expiry. Runs with a heavier load would become too slow."""
    is_suitable = options.size > 1 and options.clients == options.lease_holders == 1
    if is_suitable and rng.random() < EXCLUSION_SHARE:
        options.recipes = tuple(dict.fromkeys((*options.recipes, "lock", "lead")))
        options.processor.drift_max = 0.0
        options.kinds = tuple(kind for kind in options.kinds if kind != "clock jump")
        options.fault_s = max(options.fault_s, 1.5 * options.recipe_ttl_s)


def _draw_leases(options: Options, rng: random.Random) -> None:
    options.recipe_ttl_s = rng.choice((2, 2, 3, 4))
    options.ttls_s = range(1, rng.randint(3, 7))
    if rng.random() < LONG_LEASES_SHARE and not options.recipes:
        options.ttls_s = range(CHECKPOINT_TTL_MIN_S + 1, rng.randint(13, 21))
        options.fault_s += rng.choice((1, 2)) * CHECKPOINT_INTERVAL_S
        options.clients, options.lease_holders = 1, 6
        # A node must miss renewals and the record after them, and then catch up from the log.
        options.kinds = tuple(dict.fromkeys((*options.kinds[::4], "lonely node")))
        options.pause_s, options.lasting_s = 2.5, 1.5 * CHECKPOINT_INTERVAL_S
        options.settings["snapshot_trailing_entries"] = 1000


def draw_node_settings(rng: random.Random) -> dict[str, Any]:
    """Draws the settings for one start of one node, as in a rolling change. The longest interval
    between heartbeats is well below the shortest timeout."""
    timeout_ms = rng.choice((600, 1000, 1000, 2000, 4000))
    heartbeat_ms = rng.choice((100, 200)) if timeout_ms >= 1000 else 100
    return _settings(rng) | {
        "election_timeout_ms": timeout_ms,
        "heartbeat_ms": heartbeat_ms,
        "tick_ms": rng.choice((50, 70, 100, heartbeat_ms)),
    }


def _network(rng: random.Random) -> NetworkConditions:
    slow = rng.random() < 0.3
    return NetworkConditions(
        delay_s_min=0.0002,
        delay_s_max=rng.choice((0.05, 0.2)) if slow else rng.choice((0.001, 0.005)),
        loss=rng.choice((0.0, 0.0, 0.01, 0.05, 0.2)),
        duplication=rng.choice((0.0, 0.0, 0.02, 0.2)),
        straggling=rng.choice((0.0, 0.0, 0.01, 0.05)),
        straggler_s=rng.choice((0.5, 3.0)),
        keeps_order=rng.random() < 0.6,
        snapshot_bytes_per_s=rng.choice((1e4, 1e5, 50e6)),
        snapshot_loss=rng.choice((0.0, 0.0, 0.3)),
    )


def _settings(rng: random.Random) -> dict[str, Any]:
    """Draws the settings of the nodes. Logs and histories are short, so that even a short run
    contains snapshots and compactions."""
    return {
        "snapshot_entries": rng.choice((5, 20, 100, None)),
        "snapshot_trailing_entries": rng.choice((0, 3, 20, 1000)),
        "auto_compact_revisions": rng.choice((0, 10, 50, None)),
        "quota_bytes": rng.choice((0, 0, 0, 20_000)),
    }


def _kinds(rng: random.Random) -> tuple[str, ...]:
    share = rng.choice((0.15, 0.3, 0.5, 0.9))
    return tuple(kind for kind in KINDS if rng.random() < share)


def _reach(rng: random.Random) -> tuple[str, ...]:
    return tuple(kind for kind, share in ((ONE_REACHED, 0.2), (RESET, 0.4)) if rng.random() < share)


def _recipes(rng: random.Random) -> tuple[str, ...]:
    count = rng.randint(1, 4) if rng.random() < RECIPES_SHARE else 0
    return tuple(rng.sample(RECIPES, count))


def _deployment_size(rng: random.Random) -> int:
    return rng.choice((3, 3, 4, 5)) if rng.random() < DEPLOYMENTS_SHARE else 0
