"""Random membership changes together with partitions, kills and pauses (scenario E6)."""

import pytest

from metastore.node.tests.raft.membership_mix import Mix
from metastore.node.tests.raft.raft_checks import LOST, Broken
from metastore.node.tests.raft.raft_server import Server
from metastore.node.tests.raft.sabotaged.members import Forgetful, Hasty, Unsynced
from metastore.node.tests.raft.seeds import TIMEOUT_SECONDS, run_seeds

pytestmark = pytest.mark.timeout(TIMEOUT_SECONDS)

SEEDS = 60
REVEALING_SEED = 123


@pytest.mark.long
def test_membership_changes_and_random_faults_lose_nothing_and_elect_one_leader_per_term() -> None:
    counts = []

    def run(seed: int) -> None:
        mix = Mix(seed)
        mix.run()
        # Safety depends on this: one log never contains two uncommitted changes.
        assert mix.network.checks.changes_of_one_log_max <= 1
        counts.append(len(mix.acknowledged))

    run_seeds(SEEDS, run, "lose_nothing_and_elect", __file__)
    assert sum(counts) > 5 * len(counts)  # otherwise the test proves nothing


@pytest.mark.parametrize(
    ("server", "harm"),
    [(Unsynced, rf"{LOST}|the term of node \d went back"), (Hasty, "another had")],
)
def test_twin_a_sabotaged_member_is_found_within_a_few_seeds(
    server: type[Server], harm: str
) -> None:
    def run_all() -> None:
        for seed in range(20):
            Mix(seed, server=server).run()

    with pytest.raises(Broken, match=harm):
        run_all()


def test_twin_a_node_that_loses_its_commit_index_wins_with_an_outdated_configuration() -> None:
    # A random test of complete nodes found this case. test_single_changes.py shows the steps.
    with pytest.raises(Broken, match="without committed entry"):
        Mix(REVEALING_SEED, server=Forgetful).run()
