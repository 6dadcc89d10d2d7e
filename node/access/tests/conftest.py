"""Fixtures for the tests of node/access. Also adds this folder to sys.path, so that the tests can
import `admitting`."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from admitting import Admitter

_HERE = str(Path(__file__).resolve().parent)
if _HERE not in sys.path:
    sys.path.append(_HERE)


@pytest.fixture
def admitter(tmp_path: Path) -> Admitter:
    from admitting import Admitter

    return Admitter(tmp_path / "open")


@pytest.fixture
def keyed(tmp_path: Path) -> Admitter:
    """The admission of a node with a secret."""
    from admitting import Admitter

    return Admitter(tmp_path / "keyed", has_secret=True)
