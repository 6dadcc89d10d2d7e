"""Returns a single-node store to an earlier state, while its clients keep running."""

import shutil
from pathlib import Path

from metastore.testing import LocalCluster

LOST_REVISIONS = 200  # more than a test writes afterwards, so that the store does not catch up


def make_older_copy(cluster: LocalCluster, copy: Path) -> None:
    """Copies the node's data directory, and then advances the store's revision."""
    cluster.stop(1)
    shutil.copytree(cluster.data_dir(1), copy)
    cluster.start(1)
    with cluster.client(timeout_s=30) as client:
        for _ in range(LOST_REVISIONS):
            client.put("after the copy", "")


def return_to_copy(cluster: LocalCluster, copy: Path) -> None:
    cluster.kill(1)
    shutil.rmtree(cluster.data_dir(1))
    shutil.copytree(copy, cluster.data_dir(1))
    cluster.start(1)
