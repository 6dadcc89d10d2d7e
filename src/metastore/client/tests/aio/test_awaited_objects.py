"""An `await` on an object of the asyncio client either works, or says what to write instead."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from metastore import ClientMisused, aio
from metastore.client.tests.fake_cluster import use_real_state


class Machine:
    def apply(self, command: object) -> None:
        pass

    def snapshot(self) -> None:
        pass

    def restore(self, state: object) -> None:
        pass


async def work(_: object) -> None:
    await asyncio.Event().wait()


READY: dict[str, Callable[[aio.Client], Any]] = {
    "namespace": lambda client: client.namespace("a/"),
    "counter": lambda client: client.counter("a"),
    "queue": lambda client: client.queue("a"),
    "job": lambda client: client.job("a"),
    "registry": lambda client: client.registry("a"),
    "state_machine": lambda client: client.state_machine("a", Machine()),
    "watch": lambda client: client.watch("a"),
    "every": lambda client: client.every("0 0 1 1 *", work, name="a"),
    "consume": lambda client: client.queue("a").consume(work),
    "lead_in_background": lambda client: client.lead_in_background("a", work),
}
MISLEADING: dict[str, tuple[Callable[[aio.Client], Any], str]] = {
    "lock": (lambda client: client.lock("a"), "acquire"),
    "semaphore": (lambda client: client.semaphore("a", 2), "acquire"),
    "rate_limit": (lambda client: client.rate_limit("a", 2, per_s=1), "acquire"),
    "election": (lambda client: client.election("a"), "campaign"),
    "barrier": (lambda client: client.barrier("a", 2), "wait"),
}


def test_an_awaited_mirror_is_open(cluster: Any) -> None:
    async def main() -> None:
        async with aio.Client(cluster.leader.address) as client:
            await client.put("config/port", "80")
            config = await client.mirror("config/")
            assert config["port"].text == "80"
            await config.close()

    use_real_state(cluster)
    asyncio.run(main())


@pytest.mark.parametrize("name", READY)
def test_awaiting_an_object_that_is_ready_returns_it(cluster: Any, name: str) -> None:
    async def main() -> None:
        async with aio.Client(cluster.leader.address) as client:
            made = READY[name](client)
            assert await made is made

    use_real_state(cluster)
    asyncio.run(main())


@pytest.mark.parametrize("name", MISLEADING)
def test_an_await_that_would_seem_to_wait_for_a_turn_names_the_method(name: str) -> None:
    async def main() -> None:
        async with aio.Client("127.0.0.1:1") as client:
            made = make(client)
            assert hasattr(made, method)
            with pytest.raises(ClientMisused, match=rf"await \w+\.{method}\(\)"):
                await made

    make, method = MISLEADING[name]
    asyncio.run(main())
