"""Requests for user data: concurrent callers share them, and outdated replies are not cached."""

import asyncio
from typing import Any

import pytest

from metastore.etcd.access import known_users
from metastore.etcd.access.known_users import KnownUsers
from metastore.etcd.tests.access.access_setup import FakeCluster


async def turns() -> None:
    """Lets all tasks run until they wait for an event."""
    for _ in range(10):
        await asyncio.sleep(0)


def known_of(cluster: FakeCluster) -> KnownUsers:
    node_client: Any = cluster
    return KnownUsers(node_client)


async def test_callers_that_arrive_during_a_request_share_the_next_request() -> None:
    cluster = FakeCluster()
    cluster.gate = asyncio.Event()
    known = known_of(cluster)
    first = asyncio.ensure_future(known.ask("ann"))
    await turns()
    cluster.revision = 6  # too late for the first question
    others = [asyncio.ensure_future(known.ask("ann")) for _ in range(50)]
    await turns()
    assert cluster.questions == ["ann"]
    cluster.gate.set()
    assert (await first).state.auth_revision == 5
    assert {(await other).state.auth_revision for other in others} == {6}
    assert cluster.questions == ["ann", "ann"]
    assert not known._under_way
    assert not known._waiting


async def test_a_late_reply_to_an_older_request_is_not_cached() -> None:
    cluster = FakeCluster()
    cluster.users["ann"] = (b"hash", 4)
    known = known_of(cluster)
    gate = cluster.gate = asyncio.Event()
    older = asyncio.ensure_future(known.ask("ann"))
    await turns()
    cluster.gate, cluster.revision = None, 6
    await known.ask("ben")
    gate.set()
    assert (await older).state.auth_revision == 5
    assert known.state is not None
    assert known.state.auth_revision == 6
    assert known.find("ann") is None


async def test_after_a_failed_request_the_next_caller_causes_a_new_one() -> None:
    cluster = FakeCluster()
    known = known_of(cluster)
    del cluster.users
    with pytest.raises(AttributeError):
        await known.ask("ann")
    cluster.users = {"ann": (b"hash", 4)}
    assert (await known.ask("ann")).password_revision == 4


async def test_the_user_cache_is_bounded_and_cleared_when_the_auth_revision_changes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(known_users, "USERS_MAX", 3)
    cluster = FakeCluster()
    known = known_of(cluster)
    for number in range(9):
        cluster.users[f"u{number}"] = (b"hash", 4)
        await known.ask(f"u{number}")
        await known.ask(f"nobody {number}")
    assert len(known._users) == 3
    cluster.revision += 1
    await known.ask()
    assert len(known._users) == 0
