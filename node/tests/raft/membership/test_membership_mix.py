"""Random membership changes together with partitions, kills and pauses (scenario E6)."""

import pytest

from metastore.node.raft.messages import StorageAppend
from metastore.node.raft.model import ConfigurationChange, EntryType, HardState
from metastore.node.raft.ready import Ready
from metastore.node.tests.raft.membership_mix import Mix
from metastore.node.tests.raft.raft_checks import LOST, Broken
from metastore.node.tests.raft.raft_server import Server
from metastore.node.tests.raft.seeds import TIMEOUT_SECONDS, run_seeds

pytestmark = [pytest.mark.timeout(TIMEOUT_SECONDS), pytest.mark.usefixtures("storage_mode")]

SEEDS = 60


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


class Hasty(Server):
    """Applies a configuration when it is written, and keeps it after a truncation."""

    def _write(self, work: Ready | StorageAppend, state: HardState | None) -> None:
        for entry in work.entries:
            if entry.type is EntryType.CONFIGURATION:
                self.core.apply_change(ConfigurationChange.decode(entry.data))
        super()._write(work, state)


class Unsynced(Server):
    """Sends its promises before the disk has synced."""

    def _sync(self) -> None:
        pass


@pytest.mark.parametrize(
    ("server", "harm"),
    [(Unsynced, rf"{LOST}|the term of node \d went back"), (Hasty, "another had")],
)
def test_the_checks_find_a_faulty_driver_within_a_few_seeds(
    server: type[Server], harm: str
) -> None:
    def run_all() -> None:
        for seed in range(20):
            Mix(seed, server=server).run()

    with pytest.raises(Broken, match=harm):
        run_all()
