"""Catches SIGTERM and Ctrl-C for as long as the application asks for it, and never otherwise.

A handler that the client installed on its own would let runs outlive the connections and the child
processes that the same signal ends.
"""

import functools
import os
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from metastore.client.errors import ClientMisused

CLOSED_POLL_S = 0.1  # how often `run_until_stopped` checks whether its client has been closed

type Listener = Callable[[], object]

_DEFAULTS: dict[int, Any] = {
    signal.SIGTERM: signal.SIG_DFL,
    signal.SIGINT: signal.default_int_handler,
}
# Several tasks can listen at once, for example one for each client.
_listeners: dict[int, list[Listener]] = {number: [] for number in _DEFAULTS}
_replaced: dict[int, Any] = {}  # the handlers to restore after the last listener
_received: set[int] = set()  # the signals that their current listeners have got
_forking = threading.local()


@contextmanager
def catching_stop_signals(on_stop: Listener) -> Iterator[None]:
    """Calls `on_stop` at each SIGTERM and at the first Ctrl-C. A second Ctrl-C raises
    KeyboardInterrupt."""
    was_interrupted = False

    def on_interrupt() -> None:
        nonlocal was_interrupted
        if was_interrupted:
            raise KeyboardInterrupt
        was_interrupted = True
        on_stop()

    with catching(signal.SIGTERM, on_stop), catching(signal.SIGINT, on_interrupt):
        yield


@contextmanager
def catching(number: int, listener: Listener) -> Iterator[None]:
    """Calls `listener` instead of the signal's handler, except in a forked child. Raises
    ClientMisused outside the main thread."""
    _register_fork_hooks()
    listeners = _listeners[number]
    listeners.append(listener)
    try:
        try:
            old = signal.signal(number, _notify)
        except ValueError:
            raise ClientMisused(
                "only the main thread can wait for signals; call run_until_stopped() there"
            ) from None
        if old is not _notify:
            _replaced[number] = signal.SIG_DFL if old is None else old  # None was set by C code
        try:
            yield
        finally:
            # A handler that the application has installed in the meantime stays.
            if len(listeners) == 1 and signal.getsignal(number) is _notify:
                signal.signal(number, _replaced[number])
    finally:
        listeners.remove(listener)
        if not listeners:
            _received.discard(number)


@contextmanager
def without_loop_handlers(loop: object) -> Iterator[None]:
    """Suspends the callbacks of `add_signal_handler`, which asyncio calls whichever handler is
    installed. It has no public way to read them, and so to restore them."""
    callbacks = getattr(loop, "_signal_handlers", {})
    suspended = {number: callbacks.pop(number) for number in _DEFAULTS if number in callbacks}
    try:
        yield
    finally:
        callbacks.update(suspended | callbacks)


def is_catching() -> bool:
    return any(_listeners.values())


def has_caught() -> bool:
    """Returns whether a signal has arrived, even if its listeners have not stopped anything yet."""
    return bool(_received)


def _notify(number: int, _frame: object) -> None:
    _received.add(number)
    for listener in list(_listeners[number]):
        listener()


@functools.cache
def _register_fork_hooks() -> None:
    """Keeps a forked child terminable, as a process pool needs. SIGTERM is blocked during the fork,
    because Python discards a signal that the child catches before these hooks have run."""

    def block() -> None:
        _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])

    def unblock() -> None:
        if signal.SIGTERM not in getattr(_forking, "mask", ()):
            signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])

    def reset_and_unblock() -> None:
        _received.clear()
        for number, default in _DEFAULTS.items():
            _listeners[number] = []
            if signal.getsignal(number) is _notify:
                signal.signal(number, default)
        unblock()

    os.register_at_fork(before=block, after_in_parent=unblock, after_in_child=reset_and_unblock)
