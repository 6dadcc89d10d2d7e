"""Fixtures for the tests of node/access."""

from pathlib import Path

import pytest

from metastore.node.tests.access.admitting import Admitter


@pytest.fixture
def admitter(tmp_path: Path) -> Admitter:
    return Admitter(tmp_path / "open")


@pytest.fixture
def keyed(tmp_path: Path) -> Admitter:
    """The admission of a node with a secret."""
    return Admitter(tmp_path / "keyed", has_secret=True)


@pytest.fixture(autouse=True)
def three_requests_in_flight(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("metastore.node.access.admission.REQUESTS_IN_FLIGHT_MAX", 3)
