"""Runs Django's tasks in an ASGI server, and lets them finish at its lifespan shutdown.

uvicorn ends its process with SIGTERM after that event, so the client's exit hooks never run.
hypercorn's workers have no handler for SIGTERM, which would kill them during or before that event.
"""

import asyncio
import signal
from collections.abc import Awaitable, Callable, Coroutine, Iterator, MutableMapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from typing import Any

from django.core.exceptions import ImproperlyConfigured

from metastore.base import redirection
from metastore.client.client import Client
from metastore.client.errors import ClientMisused
from metastore.client.recipes.leader import start_task
from metastore.client.runs.dispatcher import Dispatcher
from metastore.client.runs.shutdown import end_runs, owners_of
from metastore.client.runs.signals import catching

type Message = MutableMapping[str, Any]
type Receive = Callable[[], Awaitable[Message]]
type Send = Callable[[Message], Awaitable[None]]

STARTUP, SHUTDOWN = "lifespan.startup", "lifespan.shutdown"
LAST_REPLIES = (f"{STARTUP}.failed", f"{SHUTDOWN}.complete", f"{SHUTDOWN}.failed")


class WithWorkers:
    """An ASGI application that also runs tasks in threads. Use it instead of `start_workers`.

    The tasks start immediately. At shutdown, they get up to 20 seconds, and only then does
    `application` receive the event. All traffic is passed on unchanged. If the server has no
    handler for SIGTERM after the lifespan's startup, that signal also lets the tasks finish first.

    Args:
        application: The ASGI application. It does not have to support the lifespan protocol.
        backend: The backend's alias in the TASKS setting, or None to run no tasks.
        close: Threaded clients to close at shutdown. Their jobs and consumers share the 20 seconds.
        **options: `queues` and `concurrency`, as for `start_workers`.

    Raises:
        ImproperlyConfigured: `close` is not a list of threaded clients, or as for `start_workers`.
    """

    def __init__(
        self,
        application: Callable[..., Awaitable[None]],
        backend: str | None = "default",
        *,
        close: Sequence[Client] = (),
        **options: Any,
    ) -> None:
        if not isinstance(close, Sequence) or not all(map(_can_be_closed, close)):
            raise ImproperlyConfigured("close must be a list of results of metastore.open()")
        if backend is None and options:
            raise ImproperlyConfigured(f"{min(options)} has no effect with backend=None; remove it")
        self._application = application
        self._backend = backend
        self._options = options
        self._clients = close
        self._consumers: list[Dispatcher] = []
        self._start()  # now, because a server such as daphne sends no lifespan events

    async def __call__(self, scope: Message, receive: Receive, send: Send) -> None:
        if scope["type"] == "lifespan":
            with ExitStack() as sigterm:
                await self._run_lifespan(scope, receive, send, sigterm)
        else:
            await self._application(scope, receive, send)

    async def _run_lifespan(
        self, scope: Message, receive: Receive, send: Send, sigterm: ExitStack
    ) -> None:
        """Lets the application handle the events, and handles those that it leaves. Closing
        `sigterm` restores that signal's default, and repeats the signal if it was postponed."""
        last = ""  # the type of the last message in either direction

        async def terminate() -> None:
            await self._stop()
            if last != SHUTDOWN:  # otherwise, the application's cleanup comes first
                await self._close_clients()
                sigterm.close()

        async def receive_event() -> Message:
            nonlocal last
            event = await receive()
            last = event["type"]
            if last == STARTUP:
                self._start()
            elif last == SHUTDOWN:
                await self._stop()
            return event

        async def send_reply(reply: Message) -> None:
            nonlocal last
            if last == SHUTDOWN:  # only now, because the application's cleanup can use the clients
                await self._close_clients()
            elif last == STARTUP:  # only now, because the application may install its own handler
                sigterm.enter_context(_postponing_sigterm(terminate))
            last = reply["type"]
            await send(reply)

        try:
            await self._application(scope, receive_event, send_reply)
        except Exception:
            if last:  # otherwise, the application has only refused the protocol, as Django does
                raise
        while last not in LAST_REPLIES:
            if last in (STARTUP, SHUTDOWN):
                await send_reply({"type": f"{last}.complete"})
            else:
                await receive_event()

    def _start(self) -> None:
        if self._backend is None or any(one.is_running for one in self._consumers):
            return
        # Imported here, because it needs the package django-tasks before Django 6.
        from metastore.integrations.django.tasks import start_workers

        for one in self._consumers:
            one.stop()  # it may still be waiting for `start_jobs`
        new = [one._dispatcher for one in start_workers(self._backend, **self._options)]
        # The test kit holds the consumers of an import back, and keeps them for each test's Clock.
        self._consumers = [one for one in new if one.is_running or not redirection.active]

    async def _stop(self) -> None:
        """Also stops the clients' jobs, but leaves the clients open for the remaining tasks."""
        # The test kit keeps the jobs of a module for later tests, and `close` stops the others.
        renewers = () if redirection.active else [one._renewer for one in self._clients]
        await end_runs(lambda: [*self._consumers, *owners_of(renewers)], None, asyncio.sleep)

    async def _close_clients(self) -> None:
        await asyncio.gather(*(asyncio.to_thread(one.close) for one in self._clients))


@contextmanager
def _postponing_sigterm(terminate: Callable[[], Coroutine[Any, Any, None]]) -> Iterator[None]:
    """If SIGTERM would kill the process, lets it start `terminate`, and kill only at the end."""
    is_postponed = False

    def postpone(loop: asyncio.AbstractEventLoop) -> None:
        nonlocal is_postponed
        if not is_postponed:
            is_postponed = True
            loop.call_soon_threadsafe(start_task, terminate())

    try:
        with ExitStack() as stack:
            if signal.getsignal(signal.SIGTERM) is signal.SIG_DFL:
                with suppress(ClientMisused, RuntimeError):  # in another thread, or under trio
                    listener = partial(postpone, asyncio.get_running_loop())
                    stack.enter_context(catching(signal.SIGTERM, listener))
            yield
    finally:
        if is_postponed:
            signal.raise_signal(signal.SIGTERM)


def _can_be_closed(client: object) -> bool:
    return isinstance(client, Client) and client._origin is None  # a namespace ignores `close`
