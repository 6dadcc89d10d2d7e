"""The shutdown steps that a client takes when it is closed, or its process exits normally.

A *run* is one call of the function of `every`, `once` or `consume`, and its *owner* is that job or
consumer. First, in `end_runs`, the client is still usable:

1. Take no new work, set `stop` for each run, and wait up to FINISH_S until the results are stored.
   `once` gets its `stop` when the other runs have ended, because they may be waiting for it.
   A run that gives up is repeated by another process; calls.py says what counts as giving up.
2. Cancel the runs that are only waiting, for example for a lock, also in a thread, and stop each
   remaining `once`. Give these UNWIND_S to hand their work back.
3. Warn about the other runs. They keep their message, their job and their locks.

Then, in `release_clients`, the client counts as closed:

4. Tell the functions of `lead` to stop, and wait for them up to the client's timeout.
5. Release all locks, messages and other keys, except those that a `with` block, a run or another
   thread still holds. These are left to expire, and are reported as lost, which cancels the
   coroutines of the remaining runs. A thread that is working cannot be cancelled.
6. Close the connections.
7. Give those coroutines CLEANUP_S for their `finally` blocks.

The steps come first in this file, and then their callers. The end of a job's `with` block takes
only step 1, and Django's `WithWorkers` takes steps 1 to 3 before the application's own cleanup.
SIGTERM leads here only through a handler (signals.py); without one, it is a crash.
"""

import atexit
import functools
import math
import os
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from contextvars import Context
from functools import partial
from importlib import import_module
from typing import NamedTuple

from metastore.base import clock
from metastore.client.connections.environment import Sleep
from metastore.client.leases import renewer as renewers
from metastore.client.leases.background import Signal, pause
from metastore.client.leases.cancellation import Cancellable
from metastore.client.leases.closing import IsInUse, in_use_at_exit, in_use_except_by
from metastore.client.leases.lease_state import LeasedKey
from metastore.client.leases.renewer import LeaseRenewer
from metastore.client.process.callbacks import noop
from metastore.client.process.coroutine_runner import run
from metastore.client.runs.calls import Call
from metastore.client.runs.dispatcher import LOG, dispatchers
from metastore.client.runs.owner import RunOwner, run_owners
from metastore.client.runs.threads import Threads

# The time for a run to end when its client or its application ends. gunicorn and Kubernetes kill a
# process after 30 s, and the other steps take up to 9 s with the client's default timeout.
FINISH_S = 20.0
UNWIND_S = 1.0  # the time for the runs that step 2 cancels to store their results
CLEANUP_S = 1.0  # the time for the coroutines that step 5 cancels to end
QUIET_S = 0.5  # log a warning if a shutdown waits this long for runs to finish
POLL_INTERVAL_S = 0.005  # how often to check whether a stopping run has finished

type FindOwners = Callable[[], list[RunOwner]]


class Closer(NamedTuple):
    """How the thread or task that closes a client waits. A client is known by its renewer."""

    is_in_use: IsInUse  # tells which keys other threads or tasks may still rely on
    sleep: Sleep
    # Waits for the signal, if there is one, at most for these seconds. Then takes step 6.
    disconnect_after: Callable[[Signal | None, float], Awaitable[None]]


async def shut_down(renewer: LeaseRenewer, timeout_s: float | None, closer: Closer) -> None:
    """Takes all steps for one client. `timeout_s` replaces the limits of steps 1 and 4."""
    await end_runs(partial(owners_of, [renewer]), timeout_s, closer.sleep)
    await release_clients([renewer], timeout_s, closer)


# Steps 1 to 3


async def end_runs(find: FindOwners, timeout_s: float | None, sleep: Sleep) -> None:
    owners = await finish_runs(find, timeout_s, sleep)
    await _cancel_waiting_runs(owners, sleep)
    _warn_about_unfinished_runs(owners)


async def finish_runs(find: FindOwners, timeout_s: float | None, sleep: Sleep) -> list[RunOwner]:
    """Step 1. Returns the owners that it has found, also those that `find` has returned only later,
    such as a `once` that has won its election meanwhile."""
    started_at, limit_s = clock.now(), FINISH_S if timeout_s is None else timeout_s
    deadline = started_at + limit_s
    found: dict[RunOwner, None] = {}
    awaited: list[RunOwner] = []
    last: list[RunOwner] = []  # not stopped yet

    def stop_owners() -> None:
        for one in [one for one in find() if one not in found]:
            found[one] = None
            if one.stops_last:
                last.append(one)
            else:
                one.stop()
            if not one.is_calling_here:
                # A `with` block, `close` and interpreter exit share one limit.
                if timeout_s is None:
                    one.awaited_by_default_until = min(one.awaited_by_default_until, deadline)
                else:
                    one.awaited_until = min(one.awaited_until, deadline)
                awaited.append(one)
        if not any(one.is_busy and not one.stops_last for one in found):
            while last:
                last.pop().stop()

    def has_time(one: RunOwner) -> bool:
        now = clock.now()
        is_within_default = timeout_s is not None or now < one.awaited_by_default_until
        return is_within_default and now < one.awaited_until

    busy, has_warned = awaited, False
    try:
        stop_owners()
        while busy := [one for one in awaited if one.is_busy and has_time(one)]:
            if clock.now() - started_at >= QUIET_S and not has_warned:
                has_warned = True
                text = "waiting up to %g s for runs to finish: names=%r"
                LOG.warning(text, limit_s, [one.name for one in busy])
            await sleep(POLL_INTERVAL_S)
            stop_owners()
    finally:
        for one in busy:  # if Ctrl-C ended the wait, do not wait for these runs again
            one.awaited_until = -math.inf
    return list(found)


async def _cancel_waiting_runs(owners: list[RunOwner], sleep: Sleep) -> None:
    """Step 2. A cancelled run hands its work back while the client is open, so its message loses no
    attempt. A run that works is not cancelled yet, because its coroutine would release its locks,
    although a thread that it has started may still be working."""
    deadline = clock.now() + UNWIND_S
    ending: set[RunOwner] = set()  # those that can be expected to store their results soon
    told: set[Cancellable] = set()  # by this step; a `once` also ends the runs around it
    for owner in [one for one in owners if one.stops_last]:
        for call in owner.calls:
            told.update(() if call.stop.is_requested else (call, *call.enclosing))
        owner.stop()
    while clock.now() < deadline:
        for owner in owners:
            waiting = [call for call in owner.calls if call.is_waiting and not call.is_abandoned]
            for call in waiting:
                told.update((call, *call.enclosing))
                call.abandon()
        for owner in owners:
            # A `once` also makes runs give up that await it from outside (`_pass_stop_on`).
            gives_up = any(call.stop.was_seen and not call.is_left for call in owner.calls)
            # After a second Ctrl-C, `asyncio.run` has cancelled the calls already.
            if gives_up or told.intersection(owner.calls) or not owner.is_calling:
                ending.add(owner)
        if not any(owner.is_busy for owner in ending):
            break
        await sleep(POLL_INTERVAL_S)


def _warn_about_unfinished_runs(owners: list[RunOwner]) -> None:
    """Step 3. Warns only once about each run, although `close` and the exit both get here."""
    left: dict[Call, RunOwner] = {
        call: owner
        for owner in owners
        for call in owner.calls
        if call.has_begun and not (call.is_done or call.is_left)
    }
    for call in left:
        call.is_left = True
    if names := [owner.name for owner in dict.fromkeys(left.values())]:
        text = "leaving runs unfinished at shutdown: names=%r; call `check` regularly in long runs"
        LOG.warning(text, names)


# Steps 4 to 7


async def release_clients(
    clients: Collection[LeaseRenewer], timeout_s: float | None, closer: Closer
) -> None:
    calls = [call for owner in owners_of(clients) for call in owner.calls]
    releases = {one: _begin_release(one, timeout_s, closer.is_in_use) for one in clients}
    for renewer, released in releases.items():
        limit_s = _leader_limit_s(renewer, timeout_s) + 2 * renewers.RELEASE_S
        await closer.disconnect_after(released, limit_s)  # step 6
    await _wait_for_cleanup(calls, closer.sleep)


def _begin_release(
    renewer: LeaseRenewer,
    timeout_s: float | None,
    is_in_use: IsInUse,
    then: Callable[[], object] = noop,
) -> Signal | None:
    """Starts steps 4 and 5 in the renewer's thread, where neither Ctrl-C nor a blocked event loop
    can interrupt them. Returns a signal for their end, or None if the client has held nothing."""
    deadline = renewer.now() + _leader_limit_s(renewer, timeout_s)

    async def steps() -> None:
        await _stop_leaders(renewer, is_in_use, deadline)
        await renewer.release(is_in_use)  # step 5
        then()

    return renewer.close(steps)


async def _stop_leaders(renewer: LeaseRenewer, is_in_use: IsInUse, deadline: float) -> None:
    """Step 4. Sets `lost`, and cancels a coroutine. A leader resigns when its function ends."""
    leading = [leased for leased in _leaderships(renewer) if is_in_use(leased)]
    for leased in leading:
        leased.report_loss()
    while any(one in one.lease.leased_keys for one in leading) and renewer.now() < deadline:
        await pause(renewer.now() + POLL_INTERVAL_S)


async def _wait_for_cleanup(calls: list[Call], sleep: Sleep) -> None:
    """Step 7. Otherwise, the end of `asyncio.run` or of the process would cut the cleanup off."""
    deadline = clock.now() + CLEANUP_S
    while clock.now() < deadline and any(one.is_abandoned and one.is_in_coroutine for one in calls):
        await sleep(POLL_INTERVAL_S)


def _leaderships(renewer: LeaseRenewer) -> list[LeasedKey]:
    return [one for one in renewer.held_keys() if one.is_leadership]


def _leader_limit_s(renewer: LeaseRenewer, timeout_s: float | None) -> float:
    return renewer.timeout_s if timeout_s is None else timeout_s


# The callers: `close`, whose asyncio version is in aio/client.py, and the exit hooks


def owners_of(clients: Collection[LeaseRenewer]) -> list[RunOwner]:
    return [one for one in run_owners() if one.renewer in clients]


def must_close_later(renewer: LeaseRenewer, owners: list[RunOwner]) -> bool:
    """Returns whether this frame cannot wait for these owners, because it is one of their runs, or
    a signal handler that holds a lock which they need (docs/internals/client.md)."""
    is_in_run = any(one.is_calling_here for one in owners)
    return is_in_run or (bool(owners) and renewer.is_interrupted()) or renewer.holds_inner_lock()


def close_threaded(renewer: LeaseRenewer, timeout_s: float | None) -> None:
    """Shuts a threaded client down. Leaves to other threads what this one cannot wait for."""
    thread, disconnect = threading.current_thread(), renewer.driver.close

    async def disconnect_after(released: Signal | None, limit_s: float) -> None:
        await _wait_for(released, limit_s)
        disconnect()

    def own_dispatchers() -> list[RunOwner]:
        return [one for one in dispatchers() if one.renewer is renewer]

    if must_close_later(renewer, owners_of([renewer])):
        later = partial(Context().run, close_threaded, renewer, timeout_s)
        threading.Thread(target=later, name="metastore-close", daemon=True).start()
        # A signal handler may end the process next. Inside `once`, it can wait for the other runs.
        if not must_close_later(renewer, own_dispatchers()):
            run(finish_runs(own_dispatchers, timeout_s, sleep_in_thread))
    elif renewer.is_interrupted() or _is_leading(renewer, thread):
        # Steps 4 and 5 need this frame to return, so the renewer's thread takes step 6, too, and
        # nothing waits for step 7.
        run(end_runs(partial(owners_of, [renewer]), timeout_s, sleep_in_thread))
        if _begin_release(renewer, timeout_s, in_use_except_by(None), disconnect) is None:
            disconnect()
    else:
        closer = Closer(in_use_except_by(thread), sleep_in_thread, disconnect_after)
        run(shut_down(renewer, timeout_s, closer))


def _is_leading(renewer: LeaseRenewer, thread: threading.Thread) -> bool:
    return any(one.caller == thread and one.is_wanted for one in _leaderships(renewer))


@functools.cache
def register_exit_hook() -> None:
    """The clients' modules call this on import, so that the application's hooks, which are newer,
    run first. A side effect of this module's own import would be skipped by lazy imports."""
    atexit.register(_shut_down_at_exit)
    os.register_at_fork(after_in_child=_keep_exit_hook)


def _keep_exit_hook() -> None:
    """A child that `multiprocessing` forks deletes its exit hooks, but runs its finalizers."""
    if "multiprocessing.util" in sys.modules:
        _finalize_in_children()


@functools.cache  # a child inherits the registration
def _finalize_in_children() -> None:
    from multiprocessing import util

    # The lowest priority, because the application's finalizers may need the client.
    finalize = functools.partial(util.Finalize, None, exitpriority=-sys.maxsize)
    util.register_after_fork(_shut_down_at_exit, finalize)


def _shut_down_at_exit() -> None:
    """Shuts all clients down together. Their connections end with the process."""
    try:
        _end_runs_at_exit()
    finally:  # a signal handler's `sys.exit()` ends only the wait for the runs
        closer = Closer(in_use_at_exit(threading.current_thread()), sleep_in_thread, _wait_for)
        run(release_clients(renewers.started_renewers(), None, closer))


def _end_runs_at_exit() -> None:
    def daemons() -> list[RunOwner]:
        # Python itself waits for a `once` whose caller is not a daemon thread.
        return [one for one in run_owners() if one.is_daemon]

    with suppress(KeyboardInterrupt):  # Ctrl-C ends the wait without printing a traceback
        run(end_runs(daemons, None, sleep_in_thread))


@functools.cache
def end_runs_before_executors() -> None:
    """Makes the exit take steps 1 to 3 earlier, too. Each owner calls this before its first run.

    Python shuts its executors down before `atexit`, but a run may need one. Only a private hook
    comes earlier. Without it, such a run is interrupted, and repeated by the next process."""

    def end_runs_first() -> None:
        ending = {threading.main_thread(), threading.current_thread(), *list(pool_threads)}
        ending.update(getattr(process_executors, "_threads_wakeups", ()))
        if any(not one.daemon and one not in ending for one in threading.enumerate()):
            return  # the application is still running in another thread
        _end_runs_at_exit()
        if Threads.busy:
            # Python would wait for the executor of a hung run, whose threads are daemons, too.
            for one in [one for one in list(pool_threads) if one.daemon]:
                del pool_threads[one]

    with suppress(AttributeError, RuntimeError):
        # The newest hook runs first, and these modules register their own on import. That fails
        # once the main thread has ended, so no module of the client may import them at its top.
        pool_threads = getattr(import_module("concurrent.futures.thread"), "_threads_queues", {})
        process_executors = import_module("concurrent.futures.process")
        threading._register_atexit(end_runs_first)  # type: ignore[attr-defined]


async def sleep_in_thread(seconds: float) -> None:
    """Blocks instead of suspending, so that a thread can take the steps (coroutine_runner.py)."""
    time.sleep(seconds)


async def _wait_for(released: Signal | None, limit_s: float) -> None:
    if released is not None:
        released.wait(min(limit_s, threading.TIMEOUT_MAX))
