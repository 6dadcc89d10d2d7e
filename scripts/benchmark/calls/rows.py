"""Measures the milliseconds that everyday calls cost, from an import to a backup.

Each system is a program with a folder of its own (program.py). The systems take turns in each row.
"""

import os
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from benchmark.calls import program
from benchmark.comparison import Samples


class System(NamedTuple):
    engine: str
    packages: Path | None = None  # the package of another commit; by default, this checkout


def measure(systems: Mapping[str, System], rounds: int, only: str) -> dict[str, Samples]:
    """Prints the rows whose name contains `only`. Returns the samples of each system, by row."""
    found: dict[str, Samples] = {}
    if not (rows := [row for row in program.ROWS if only in row]):
        return found
    with ExitStack() as stack:
        costs_ms = {name: stack.enter_context(_program(one)) for name, one in systems.items()}
        names = list(systems)
        for row in rows:
            for cost_ms in costs_ms.values():
                cost_ms(row)  # compiles the modules, and warms up the caches
            found[row] = {name: [] for name in names}
            for number in range(rounds):
                turn = number % len(names)
                for name in names[turn:] + names[:turn]:
                    found[row][name].append(costs_ms[name](row))
            medians = (f"{name} {statistics.median(found[row][name]):,.2f}" for name in names)
            print(f"{row}, ms\n    {'   '.join(medians)}", flush=True)
    return found


@contextmanager
def _program(system: System) -> Iterator[Callable[[str], float]]:
    with tempfile.TemporaryDirectory(prefix="metastore-bench-") as folder:
        # An installed package has compiled modules, whatever the settings of this process.
        variables = {"PYTHONDONTWRITEBYTECODE": "", "PYTHONPYCACHEPREFIX": f"{folder}/compiled"}
        if system.packages:
            variables["PYTHONPATH"] = str(system.packages)
        with subprocess.Popen(
            [sys.executable, "-P", program.__file__, system.engine],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            cwd=folder,
            env=os.environ | variables,
        ) as process:

            def cost_ms(row: str) -> float:
                print(row, file=process.stdin, flush=True)
                if not (line := process.stdout.readline()):
                    raise RuntimeError(f"the program has failed in the row {row!r}")
                return float(line)

            yield cost_ms
