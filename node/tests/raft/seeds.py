"""Selects the seeds of random tests, and shows the command that repeats a failed seed.

METASTORE_MEMBERSHIP_SEEDS is a count ("2000") or one range ("417-420"). Contains no tests.
"""

import os
from collections.abc import Callable
from pathlib import Path

VARIABLE = "METASTORE_MEMBERSHIP_SEEDS"
TIMEOUT_SECONDS = 0 if VARIABLE in os.environ else 400  # 0 means no limit


def seeds(count: int) -> range:
    """Returns the seeds from 0 to `count` - 1, or those of the environment variable."""
    text = os.environ.get(VARIABLE, str(count))
    first, dash, last = text.partition("-")
    return range(int(first), int(last) + 1) if dash else range(int(first))


def run_seeds(count: int, run: Callable[[int], None], test: str, file: str) -> None:
    """Runs each seed. If one fails, the error contains the command that runs only this seed."""
    for seed in seeds(count):
        try:
            run(seed)
        except Exception as error:
            place = "/".join(Path(file).parts[-5:])  # node/tests/raft/FOLDER/FILE
            command = f"{VARIABLE}={seed}-{seed} pytest {place} -k {test}"
            raise AssertionError(f"seed {seed}: {error!r}\nreplay: {command}") from error
