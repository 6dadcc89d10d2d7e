"""Fixtures for the tests of node/access. Also adds this folder to sys.path, so that the tests can
import `admitting`."""

from __future__ import annotations

import sys
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from metastore.node.access.file import AccessFile

if TYPE_CHECKING:
    from admitting import Admitter

_HERE = str(Path(__file__).resolve().parent)
if _HERE not in sys.path:
    sys.path.append(_HERE)


@pytest.fixture
def admitter() -> Admitter:
    from admitting import Admitter

    return Admitter()


@pytest.fixture
def access(tmp_path: Path) -> AccessFile:
    from admitting import NODE, TEXT

    path = tmp_path / "access.toml"
    path.write_text(TEXT)
    return AccessFile(path, NODE)


@pytest.fixture
def change(tmp_path: Path, access: AccessFile) -> Callable[[str], None]:
    def change_file(text: str) -> None:
        (tmp_path / "new").write_text(text)
        (tmp_path / "new").replace(tmp_path / "access.toml")
        access.reload_if_changed()
        assert access.problem == ""

    return change_file
