"""Puts this folder and integration/ on sys.path, for `raft_network` and `conformance`."""

import sys
from pathlib import Path

_HERE = Path(__file__).resolve().parent

for _folder in (_HERE, _HERE.parents[2] / "integration"):
    if str(_folder) not in sys.path:
        sys.path.append(str(_folder))
