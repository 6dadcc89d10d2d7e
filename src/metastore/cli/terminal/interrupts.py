"""Helpers for commands that run until Ctrl-C or until a service manager stops them."""

import os
import select
import signal
import threading
import warnings
from collections.abc import Iterator
from contextlib import contextmanager

from metastore.base.stalled_output import STANDARD_OUTPUT


def stop_signals() -> list[signal.Signals]:
    """Returns the signals that ask a command to end. Under `nohup`, SIGHUP must stay ignored."""
    is_nohup = signal.getsignal(signal.SIGHUP) is signal.SIG_IGN
    return [signal.SIGINT, signal.SIGTERM, *([] if is_nohup else [signal.SIGHUP])]


@contextmanager
def interrupted_by_sigterm() -> Iterator[None]:
    """Converts SIGTERM to KeyboardInterrupt, so that leases are released."""
    old_handler = signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, old_handler)


@contextmanager
def until_interrupted() -> Iterator[None]:
    """Lets Ctrl-C and SIGTERM exit the block, after which the command succeeds."""
    try:
        with interrupted_by_sigterm():
            yield
    except KeyboardInterrupt:
        ignore_unstarted_coroutines()


def ignore_unstarted_coroutines() -> None:
    """Ctrl-C can arrive between the creation of one of the client's coroutines and its start."""
    warnings.filterwarnings("ignore", "coroutine .* was never awaited", RuntimeWarning)


@contextmanager
def exit_on_closed_stdout() -> Iterator[None]:
    """Ends the block with BrokenPipeError when the reader of the standard output has gone, as in
    `metastore watch jobs/ | head -1`. Without this, the command would notice it only when it prints
    the next line. Use it inside `until_interrupted`, and only in the main thread."""
    is_unread = threading.Event()
    main_thread = threading.get_ident()
    end_reader, end_writer = os.pipe()

    def look() -> None:
        poller = select.poll()
        # macOS reports POLLHUP only if it is requested.
        poller.register(STANDARD_OUTPUT, select.POLLHUP)
        poller.register(end_reader, select.POLLIN)
        events = dict(poller.poll())
        # Not POLLNVAL, which macOS reports for devices such as /dev/null.
        has_gone = events.get(STANDARD_OUTPUT, 0) & (select.POLLERR | select.POLLHUP)
        if has_gone and end_reader not in events:
            is_unread.set()
            # Send a real signal, so that the main thread is interrupted even in a blocking call.
            signal.pthread_kill(main_thread, signal.SIGINT)

    thread = threading.Thread(target=look, name="output", daemon=True)
    thread.start()
    try:
        yield
    except KeyboardInterrupt:
        if is_unread.is_set():
            raise BrokenPipeError from None
        raise
    finally:
        os.close(end_writer)
        thread.join()
        os.close(end_reader)
