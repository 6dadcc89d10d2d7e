"""Tests with several processes, and the support code that all tests and scripts share.

    support/        cluster harnesses, faulty hardware, workloads and failure reports
    simulator/      whole clusters with faults in one thread, from a seed
    histories/      the linearizability checker and other checks of what clients saw
    fault_runs/     random faults on real processes (scripts/faults)
    fuzzing/        the fuzzers (scripts/fuzz)
    mutations/      the mutation tests (scripts/mutate)
    compatibility/  the golden files, and the programs that write and check them
    conformance/    the runner for the scenario files of etcd-io/raft

The other folders contain tests (see README.md), and conftest.py has their fixtures.
This package is not part of the wheel.
"""

import os
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent


def module_command(module: str) -> list[str]:
    """Returns the command that runs a module of this package in a new process."""
    path = os.pathsep.join(filter(None, (os.environ.get("PYTHONPATH"), str(ROOT))))
    return ["/usr/bin/env", f"PYTHONPATH={path}", sys.executable, "-P", "-m", module]
