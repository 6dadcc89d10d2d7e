#!/usr/bin/env python3
"""Runs datadriven Raft files against the core: raft_conformance.py FILE_OR_FOLDER...

Each file is an interaction, quorum or confchange test, as determined by its commands. The script
prints the first difference in each failing file, followed by `N passed, N failed`. Exit codes: 0
all files passed; 1 a file failed or could not be read; 2 usage error.
"""

import argparse
import sys
from collections.abc import Sequence
from pathlib import Path

from support import environment


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n\n")[0])
    parser.add_argument("paths", nargs="+", type=Path, metavar="FILE_OR_FOLDER")
    paths = parser.parse_args(arguments).paths
    environment.enter()
    from integration.conformance.runner import find_files, run_file

    counts = {True: 0, False: 0}
    for path in paths:
        files = list(find_files([path]))
        if not files:
            print(f"{path}: no .txt file in this folder")
            counts[False] += 1
        for file in files:
            outcome = run_file(file)
            counts[outcome.passed] += 1
            print(outcome.report, end="")
    print(f"{counts[True]} passed, {counts[False]} failed")
    return 1 if counts[False] else 0


if __name__ == "__main__":
    sys.exit(main())
