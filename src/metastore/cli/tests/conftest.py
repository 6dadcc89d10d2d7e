"""Fixtures for the tests of the commands, with the scripted nodes of the client's tests."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from metastore.cli.main import cli
from metastore.client.tests.conftest import cluster, make_cluster, unused_address, unused_socket

__all__ = ["cluster", "make_cluster", "unused_address", "unused_socket"]


@pytest.fixture
def run(cluster: Any, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Callable[..., Result]:
    """Runs the command in an empty directory, with the cluster's endpoint in the environment."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("METASTORE_ENDPOINTS", cluster.leader.address)
    return lambda *arguments, **options: CliRunner().invoke(cli, arguments, **options)
