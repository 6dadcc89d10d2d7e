"""Selects a node's release: the current one, a simulated next one, or an earlier one from git.

test_mixed_versions.py (I3) uses this module together with node_processes.py.
"""

import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from environment import ROOT
from node_processes import NodeProcesses


@dataclass(frozen=True, slots=True)
class Release:
    """A release that a node can run. `faults` contains the arguments of faulty_node.py, and
    `around` is a command prefix, as in NodeProcesses."""

    faults: Sequence[str] = ()
    around: Sequence[str] = ()

    def give_to(self, cluster: NodeProcesses, *node_ids: int) -> None:
        """Makes these nodes run this release from their next start on."""
        for node_id in node_ids:
            cluster.around[node_id] = self.around
            cluster.faults.pop(node_id, None)
            if self.faults:
                cluster.faults[node_id] = self.faults


TODAY = Release()
NEXT = Release(faults=("--change", "next release"))  # see node_changes.py


def release_of(reference: str, folder: Path) -> Release:
    """Returns the release of a commit or tag, whose tree is extracted to `folder`. The release runs
    with the current interpreter and dependencies."""
    tree = folder / "tree"
    tree.mkdir(parents=True)
    archive = folder / "tree.tar"
    subprocess.run(["git", "-C", ROOT, "archive", "-o", archive, reference], check=True)
    subprocess.run(["tar", "-xf", archive, "-C", tree], check=True)
    return Release(around=("env", f"PYTHONPATH={tree / 'src'}"))
