"""The hooks of this process, and the steps that run them around one event."""

import inspect
import threading
from collections.abc import Callable, Generator, Iterator
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import FrozenInstanceError
from typing import cast

from metastore.base import clock
from metastore.client.errors import InvalidRequest
from metastore.client.hooks.events import Attempt, Send
from metastore.client.process.log import LOG

type Hook = Callable[[Send | Attempt], Iterator[None]]

HOOKS: list[Hook] = []
# The hooks whose own code is running. They skip the events that this code causes, because a hook
# that sends a message would otherwise recurse forever.
_RUNNING: ContextVar[tuple[Hook, ...]] = ContextVar("running_hooks", default=())


def add_hook[Given: Hook](hook: Given) -> Given:
    """Runs a generator function around each send and each attempt of this process.

        @metastore.add_hook
        def carry_request_id(event):
            if isinstance(event, metastore.hooks.Send):
                event.headers.setdefault("request-id", request_id.get())
            with request_id.set(event.headers.get("request-id", request_id.get())):
                yield

    The hook gets a `metastore.hooks.Send` or `Attempt`, and yields once, or returns without
    yielding to ignore the event. Every outcome but success is raised at the `yield`. The hook
    cannot change the outcome: catching that exception has no effect, and an exception of the hook
    is only logged. A hook must not block, because it can run in an event loop.

    The function of an attempt, and the log of its failure, see the context variables that the hook
    has set. The hook that was added first is the outermost. Adding a hook again has no effect.

    Returns:
        The hook, so that this function works as a decorator.

    Raises:
        InvalidRequest: `hook` is not a regular generator function.
    """
    if not any(map(inspect.isgeneratorfunction, (hook, type(hook).__call__))):
        raise InvalidRequest(
            f"a hook must be a generator function, not {hook!r:.60}; define it with a plain `def` "
            "and one `yield`"
        )
    if hook not in HOOKS:
        HOOKS.append(hook)
    return hook


def remove_hook(hook: Hook) -> None:
    """Removes a hook, if it was added. Sends and attempts that have begun still resume it."""
    with suppress(ValueError):
        HOOKS.remove(hook)


class HookStack[Event: (Send, Attempt)]:
    """The hooks around one event. Call `finish` also if `start` has raised."""

    def __init__(self, event: Event) -> None:
        self.event: Event = event
        self._suspended: list[tuple[Hook, Generator[None]]] = []
        self._started_at = clock.now()

    def start(self, after_each: Callable[[Hook], None] = lambda _: None) -> None:
        """Runs each hook up to its `yield`."""
        for hook in [one for one in HOOKS.copy() if one not in _RUNNING.get()]:
            try:
                generator = cast(Generator[None], hook(self.event))
                with _RUNNING.set((*_RUNNING.get(), hook)):
                    next(generator)
                self._suspended.append((hook, generator))
            except StopIteration:
                pass
            except BaseException as problem:
                self._report(hook, problem)
            after_each(hook)
        self._started_at = clock.now()

    def finish(self, error: BaseException | None) -> None:
        """Resumes the hooks, the innermost first, and raises `error` in each of them."""
        self.event.duration_s, self.event.error = clock.now() - self._started_at, error
        self._resume_all(error)

    def _resume_all(self, error: BaseException | None) -> None:
        if self._suspended:
            try:
                self._resume(*self._suspended.pop(), error)
            finally:
                self._resume_all(error)

    def _resume(self, hook: Hook, generator: Generator[None], error: BaseException | None) -> None:
        traceback = None if error is None else error.__traceback__
        try:
            with _RUNNING.set((*_RUNNING.get(), hook)):
                next(generator) if error is None else generator.throw(error)
                LOG.error("hook yielded more than once: hook=%r", hook)
                generator.close()
        except StopIteration:
            pass
        except BaseException as problem:
            if not _is_passed_on(error, problem):
                self._report(hook, problem)
        finally:
            if error is not None:
                # The hook's frames would appear in the stored traceback, and form a cycle.
                BaseException.with_traceback(error, traceback)

    def _report(self, hook: Hook, problem: BaseException) -> None:
        """Logs a hook's exception, unless it is meant for the thread that the hook has borrowed,
        like the exception of a signal handler or the timeout of a sender's greenlet."""
        is_main = threading.current_thread() is threading.main_thread()
        is_signal = is_main and isinstance(problem, KeyboardInterrupt | SystemExit)
        if is_signal or (isinstance(self.event, Send) and not isinstance(problem, Exception)):
            raise problem
        LOG.error("hook failed: hook=%r", hook, exc_info=problem)


def _is_passed_on(error: BaseException | None, problem: BaseException) -> bool:
    """Returns whether a hook has only let `error` propagate. A generator wraps a StopIteration, and
    contextlib fails to assign the traceback of a frozen dataclass."""
    if isinstance(error, StopIteration) and problem.__cause__ is error:
        return True
    is_frozen = isinstance(problem, FrozenInstanceError) and problem.__context__ is error
    return error is not None and (problem is error or is_frozen)
