"""A signal handler can close the client during a call, or raise any exception in it, as Celery's
soft time limit does."""

import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager
from types import FrameType
from typing import Any

import pytest

from metastore import Client
from metastore.base import decoding
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually


class TimeLimit(Exception):
    pass


def interrupt_put(client: Client, function: str) -> None:
    def on_call(frame: FrameType, event: str, _: object) -> None:
        if event == "call" and frame.f_code.co_name == function:
            raise TimeLimit

    sys.setprofile(on_call)
    try:
        with pytest.raises(TimeLimit):
            client.put("key", "")
    finally:
        sys.setprofile(None)


@pytest.mark.extended
def test_the_program_gets_the_exception_and_the_client_continues() -> None:
    with LocalCluster(1) as cluster:
        client = cluster.client(timeout_s=60)
        client.put("key", "")
        interrupt_put(client, "decode_results")
        interrupt_put(client, "watch")  # of the poll, when the client connects again
        assert client.put("key", "")


def test_the_exception_does_not_pass_for_invalid_data(monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupt(*_: object) -> None:
        raise TimeLimit

    monkeypatch.setattr(decoding, "_refuse_extension", interrupt)
    with pytest.raises(TimeLimit):
        decoding.unpack(b"\xd4\x01\x00")


# The locks that the background threads need, apart from the driver's own.
LOCKS: dict[str, Callable[[Any], AbstractContextManager[object]]] = {
    "renewer": lambda client: client._renewer.lock,
    "lease": lambda client: next(iter(client._renewer._leases)).lock,
    "wake-up": lambda client: client._driver._poll._waking,
}


@pytest.mark.extended
@pytest.mark.parametrize("has_job", [False, True])
@pytest.mark.parametrize("lock_of", LOCKS.values(), ids=list(LOCKS))
def test_close_in_a_handler_does_not_wait_for_a_lock_of_the_interrupted_call(
    lock_of: Callable[[Any], AbstractContextManager[object]], has_job: bool
) -> None:
    with ThreadPoolExecutor(1) as pool, LocalCluster(1) as cluster:
        client, other = cluster.client(timeout_s=60), cluster.client(timeout_s=60)
        client.registry("workers").register("a", ttl_s=3600)
        if has_job:
            client.every(3600, lambda: None, name="job")
        pool.submit(client.watch("key").get)  # the release must then wake this thread
        eventually("a driving thread", lambda: client._driver._is_driven)
        with lock_of(client):
            client.close(0)
        eventually("the release", lambda: not other.registry("workers").workers())
