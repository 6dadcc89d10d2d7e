"""The members change while a node is down. Then only a majority of the voters is left."""

import pytest

from integration.simulator.cluster import SimulatedNodes
from integration.simulator.nemesis import HARMS, Harm, ask_leader
from integration.simulator.recovery import Recovery
from integration.simulator.run import check_replicas
from integration.simulator.simulation import Simulation
from metastore.client import ops

SEEDS = [7, 21, 252, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(22, 122))]
CHANGES = ("new member", "new member", "removed member", "emptied disk")


@pytest.mark.parametrize("seed", SEEDS)
def test_a_majority_of_the_committed_voters_resumes_alone(seed: int) -> None:
    simulation = Simulation(seed)
    rng = simulation.rng("test")
    options = {"snapshot_entries": rng.choice((5, None)), "snapshot_trailing_entries": 0}
    cluster = SimulatedNodes(simulation, size=rng.choice((3, 3, 4, 5)), options=options)
    cluster.start()
    cluster.settle()
    harm, checkers = Harm(cluster, rng), cluster.checkers

    def write() -> None:
        ask_leader(harm, ops.put("key", str(simulation.now)))
        simulation.after(rng.uniform(0.0, 2.0), write, "writes")

    def change(kind: str) -> None:
        """Stops at the moment at which the first node applies a change of the voters."""
        voters = checkers.membership.voter_ids
        if mend := HARMS[kind](harm):
            mend()
        simulation.run_until(lambda: checkers.membership.voter_ids != voters, 6.0)

    write()
    HARMS[rng.choice(("kill", "power", "lonely node"))](harm)
    for _ in range(rng.randint(1, 4)):
        simulation.run_for(rng.uniform(0.0, 2.0))
        change(rng.choice(CHANGES))
    simulation.run_for(rng.choice((0.0, 0.002, 2.0, 2.0)))
    if rng.random() < 0.3:
        HARMS["power of all"](harm)
    recovery = Recovery(simulation, cluster)
    recovery.demand_progress_of_a_majority()
    recovery.demand_that_all_come_back()
    check_replicas(cluster)
