"""Fixtures for the tests of node/access. Also adds this folder and node/tests to sys.path, so that
the tests can import `admitting` and `captured_logs`."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from admitting import Admitter

_HERE = Path(__file__).resolve().parent
for _folder in map(str, (_HERE, _HERE.parents[1] / "tests")):
    if _folder not in sys.path:
        sys.path.append(_folder)


@pytest.fixture
def admitter(tmp_path: Path) -> Admitter:
    from admitting import Admitter

    return Admitter(tmp_path / "open")


@pytest.fixture
def keyed(tmp_path: Path) -> Admitter:
    """The admission of a node with a secret."""
    from admitting import Admitter

    return Admitter(tmp_path / "keyed", has_secret=True)
