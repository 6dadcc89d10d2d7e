"""Ctrl-C in the middle of a turn harms neither the client nor its other threads."""

import itertools
import sys
import threading
from typing import Any

import pytest

from metastore.client.connections import routing
from metastore.client.tests.watching_clients import client_of


@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_a_client_works_after_ctrl_c_at_the_start_of_any_function(
    cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Two writes that are lost without an end would then stop all later ones.
    monkeypatch.setattr(routing, "UNANSWERED_MAX", 2)
    monkeypatch.setattr(routing, "LOST_S", 0.0)
    with client_of(cluster.leader, timeout_s=20) as client:
        for number in itertools.count():
            client.put("before", "")
            client.put("before", "")
            calls = itertools.count()

            def interrupt(frame: Any, *_: object, calls: Any = calls, number: int = number) -> None:
                if frame.f_code.co_name not in ("__del__", "<genexpr>") and next(calls) == number:
                    raise KeyboardInterrupt

            sys.settrace(interrupt)
            try:
                client.put("interrupted", "", timeout_s=0.3)
                if next(calls) <= number:
                    break
            except KeyboardInterrupt:
                continue
            finally:
                sys.settrace(None)
    assert number > 50


class InterruptedLock:
    """A lock whose first `acquire` is interrupted while it waits."""

    def __init__(self) -> None:
        self.lock: Any = threading.RLock()
        self.interrupts = [KeyboardInterrupt()]
        self.release, self._is_owned = self.lock.release, self.lock._is_owned

    def acquire(self) -> None:
        if self.interrupts:
            raise self.interrupts.pop()
        self.lock.acquire()

    def __enter__(self) -> None:
        self.lock.acquire()

    def __exit__(self, *_: object) -> None:
        self.lock.release()


def test_a_thread_that_ctrl_c_keeps_from_the_lock_does_not_release_it(cluster: Any) -> None:
    with client_of(cluster.leader) as client:
        client._driver._lock = InterruptedLock()  # type: ignore[assignment]
        with pytest.raises(KeyboardInterrupt):
            client.put("a", "1")
        client.put("a", "2")
