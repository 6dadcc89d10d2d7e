"""Fixtures for the tests of the core."""

import pytest

from metastore.node.tests.raft.raft_server import Server


@pytest.fixture(params=[True, False], ids=["async", "sync"])
def storage_mode(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Runs a test with asynchronous storage, as a node does, and with synchronous storage, as most
    conformance files do."""
    monkeypatch.setattr(Server, "async_storage_writes", request.param)
