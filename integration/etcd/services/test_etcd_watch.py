"""The streams of watches, locks and elections send the same messages as those of a real etcd.

Each scenario (watch_scenarios.py, lock_scenarios.py) runs with both systems.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from typing import Any

import grpc
import pytest

from integration.etcd.services.compared_systems import both_systems
from integration.etcd.services.lock_scenarios import LOCKS
from integration.etcd.services.watch_scenarios import WATCHES
from integration.etcd.services.watch_systems import System

type Scenario = Callable[[System], Awaitable[Any]]


@pytest.fixture(scope="module")
def systems(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Any]:
    with both_systems(tmp_path_factory.mktemp("both")) as both:
        yield both


async def play(host: str, scenario: Scenario) -> Any:
    async with grpc.aio.insecure_channel(host) as channel:
        system = System(channel)
        await system.begin()
        return await scenario(system)


@pytest.mark.parametrize("scenario", [*WATCHES, *LOCKS], ids=lambda scenario: scenario.__name__)
def test_watch_lock_and_election_streams_send_the_same_messages_as_etcd(
    systems: Any, scenario: Scenario
) -> None:
    etcds, ours = (asyncio.run(play(system.host, scenario)) for system in systems)
    assert ours == etcds
