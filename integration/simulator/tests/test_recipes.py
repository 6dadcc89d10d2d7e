"""Seeded runs with the real recipes. The mutation tests show that their checks can fail."""

import re
from dataclasses import replace
from typing import Any

import pytest

from integration.simulator.options import Options
from integration.simulator.run import Run
from metastore.client.machines.follower import Follower
from metastore.client.queues.message import BaseMessage
from metastore.client.recipes.lock_queue import QueueView

CALM = Options(fault_s=2.0, clients=0, watchers=0)


def first_violation(options: Options, seeds: int) -> str:
    found = (Run(seed, options=options).play().violation for seed in range(1, seeds + 1))
    return next(filter(None, found), "")


def test_every_waiter_proceeds_while_a_node_is_cut_off_from_its_peers() -> None:
    options = replace(CALM, recipes=("lock", "queue", "barrier", "registry", "replica"))
    assert not first_violation(options, 2)


def test_cancelled_workers_leave_no_claim_under_their_shared_lease() -> None:
    assert not first_violation(replace(CALM, size=1, fault_s=10.0, recipes=("queue",)), 3)


async def _drop(message: BaseMessage, entry: Any, *_: object) -> None:
    await message._finish(entry)


@pytest.mark.parametrize(
    ("recipe", "defect", "expected"),
    [
        ("lock", (QueueView, "before", lambda *_: ()), "holders .* at once"),
        ("queue", (BaseMessage, "_fail", _drop), "is lost"),
        ("replica", (Follower, "_restore", lambda *_: None), "differ|not at place|twice"),
    ],
)
def test_a_broken_recipe_is_detected(
    monkeypatch: pytest.MonkeyPatch, recipe: str, defect: tuple[type, str, object], expected: str
) -> None:
    monkeypatch.setattr(*defect)
    options = replace(CALM, size=1, fault_s=6.0, recipes=(recipe,))
    assert re.search(expected, first_violation(options, 1))
