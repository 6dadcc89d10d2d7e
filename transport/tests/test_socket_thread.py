"""A thread that serves a socket ends on request. Any other end is reported."""

import queue
import threading
from typing import Any

import pytest
import zmq

from metastore.transport.socket_thread import SocketThread
from metastore.transport.sockets import open_router

WAIT_S = 20


def test_an_error_in_the_thread_is_reported_and_its_socket_is_closed(  # H7
    context: zmq.Context[Any], raw: Any
) -> None:
    router, address = open_router(
        context, "tcp://127.0.0.1:*", frame_bytes_max=1000, send_max=1, receive_max=1
    )
    deaths: queue.Queue[BaseException] = queue.Queue()
    broken = RuntimeError("the handler is broken")

    def serve() -> None:
        raise broken

    thread = SocketThread(context, router, "ill", serve, deaths.put)
    thread.start()
    raw(address).send(b"x")
    assert deaths.get(timeout=WAIT_S) is broken
    thread.close()
    assert router.closed


def test_a_thread_can_be_closed_while_it_reports_its_error(
    context: zmq.Context[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    router, _ = open_router(
        context, "tcp://127.0.0.1:*", frame_bytes_max=1000, send_max=1, receive_max=1
    )
    reports, closing = threading.Event(), threading.Event()

    def serve() -> None:
        raise RuntimeError("the handler is broken")

    def report(error: BaseException) -> None:
        reports.set()
        assert closing.wait(WAIT_S)

    thread = SocketThread(context, router, "ill", serve, report, wait_ms=lambda: 0)
    thread.start()
    assert reports.wait(WAIT_S)
    thread._task_sender.setsockopt(zmq.SNDTIMEO, 0)  # an error instead of an endless wait
    join = thread._thread.join

    def let_it_end() -> None:  # `close` calls this after `send`
        closing.set()
        join()

    monkeypatch.setattr(thread._thread, "join", let_it_end)
    thread.close()


def test_a_requested_stop_is_not_an_error_and_calls_finish_before_the_socket_closes(
    context: zmq.Context[Any],
) -> None:
    router, _ = open_router(
        context, "tcp://127.0.0.1:*", frame_bytes_max=1000, send_max=1, receive_max=1
    )
    deaths: list[BaseException] = []
    was_closed: list[bool] = []
    thread = SocketThread(
        context,
        router,
        "well",
        lambda: None,
        deaths.append,
        finish=lambda: was_closed.append(router.closed),
    )
    thread.start()
    thread.close()
    thread.close()
    assert (deaths, was_closed, router.closed) == ([], [False], True)
