"""Fixtures for the registration tests."""

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from metastore.node.membership import registration
from metastore.node.tests.membership.scripted_nodes import Asking, Recorder, ScriptedNode


@pytest.fixture
def log(monkeypatch: pytest.MonkeyPatch) -> Recorder:
    recorder = Recorder()
    monkeypatch.setattr(registration.logs, "get_logger", lambda **_: recorder)
    monkeypatch.setattr(registration, "QUIET_S", 0.0)
    monkeypatch.setattr(registration, "BACKOFF_S", 0.001)
    monkeypatch.setattr(registration, "BACKOFF_S_MAX", 0.01)
    return recorder


@pytest.fixture
def node() -> Iterator[Callable[..., ScriptedNode]]:
    made: list[ScriptedNode] = []

    def make(*args: Any, **kwargs: Any) -> ScriptedNode:
        made.append(ScriptedNode(*args, **kwargs))
        return made[-1]

    yield make
    for one in made:
        one.close()


@pytest.fixture
def asking(log: Recorder) -> Iterator[Callable[..., Asking]]:
    made: list[Asking] = []

    def make(*args: Any, **kwargs: Any) -> Asking:
        made.append(Asking(*args, **kwargs))
        return made[-1]

    yield make
    for one in made:
        one.close()
