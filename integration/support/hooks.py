"""Fixtures that add hooks for the length of a test."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any

import pytest

import metastore
from metastore.hooks import Attempt, Send
from metastore.testing.waiting import eventually


class Events:
    """A hook that records the events that have ended."""

    def __init__(self) -> None:
        self.sends: list[Send] = []
        self.attempts: list[Attempt] = []
        # The outcome of each attempt, and the type of the exception at the `yield`.
        self.results: list[tuple[str | None, type]] = []

    def __call__(self, event: Send | Attempt) -> Iterator[None]:
        raised = None
        try:
            yield
        except BaseException as error:
            raised = error
        if isinstance(event, Send):
            self.sends.append(event)
        else:
            self.results.append((event.outcome, type(raised)))
            self.attempts.append(event)

    def wait_for(self, count: int) -> Attempt:
        """Returns this attempt, counted from 1."""
        eventually(f"attempt {count} ends", lambda: len(self.attempts) >= count)
        return self.attempts[count - 1]


@pytest.fixture
def hooked() -> Iterator[Callable[[Any], Any]]:
    """Returns an `add_hook` whose hooks are removed after the test."""
    with ExitStack() as stack:

        def add(hook: Any) -> Any:
            stack.callback(metastore.remove_hook, hook)
            return metastore.add_hook(hook)

        yield add


@pytest.fixture
def events(hooked: Callable[[Any], Any]) -> Events:
    return hooked(Events())
