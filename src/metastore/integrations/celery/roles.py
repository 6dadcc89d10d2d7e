"""Tells whether a call comes from the application, from a task or from Celery itself."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from enum import Enum, auto
from typing import Any

from celery import current_app, signals

from metastore.integrations.celery_plugin import is_worker
from metastore.transport.protocol.operations import Flag


class Role(Enum):
    """The kind of code that calls the broker or the result backend."""

    APPLICATION = auto()  # any process outside a worker, such as a web server or beat
    TASK = auto()  # a running task, with its signal handlers and coroutines
    CELERY = auto()  # a worker's event loop, or its pool between two tasks
    WORKER_THREAD = auto()  # any other thread of a worker, such as one that a task has started


_ADMISSIONS = {
    Role.APPLICATION: Flag.NEW_WORK,
    Role.TASK: Flag.ACCEPTED_WORK,
    Role.WORKER_THREAD: Flag.ACCEPTED_WORK,
    # Celery cannot wait while it handles a task that expired, crashed or timed out, and an error
    # would skip both the errback and the acknowledgement.
    Role.CELERY: Flag.EXEMPT,
}

# Unlike Celery's current task, a context variable follows a task into `async_to_sync`.
_role: ContextVar[Role] = ContextVar("role")


@signals.worker_ready.connect  # type: ignore[untyped-decorator]
def _on_worker_ready(**_: object) -> None:
    _role.set(Role.CELERY)


@signals.task_prerun.connect  # type: ignore[untyped-decorator]
def _before_task(task: Any, **_: object) -> None:
    if not task.request.is_eager:
        _role.set(Role.TASK)


@signals.task_postrun.connect  # type: ignore[untyped-decorator]
def _after_task(task: Any, **_: object) -> None:
    if not task.request.is_eager:
        _role.set(Role.CELERY)


@signals.task_internal_error.connect  # type: ignore[untyped-decorator]
def _on_error_after_body(**_: object) -> None:
    """Celery records such an error after `task_postrun`, but it is still the task's write."""
    if _role.get(None) is Role.CELERY:
        _role.set(Role.TASK)


@contextmanager
def handled_by_celery() -> Iterator[None]:
    """Marks a worker's own handling of a task. With gevent, commands and timers run in greenlets
    that do not inherit the role of the event loop."""
    with _role.set(Role.CELERY if is_worker.is_set() else Role.APPLICATION):
        yield


def _role_of_caller() -> Role:
    task = current_app.current_worker_task
    if task is not None and not task.request.is_eager:
        # `_role` is not enough, because the application's signal handlers can run before or after
        # the ones that set it.
        return Role.TASK
    return _role.get(Role.WORKER_THREAD if is_worker.is_set() else Role.APPLICATION)


def is_in_task() -> bool:
    """Returns whether a worker runs a task in this context."""
    return _role_of_caller() is Role.TASK


def is_in_worker() -> bool:
    """Returns whether the caller is a task, or any other code in a process of a worker."""
    return is_worker.is_set() or is_in_task()


def admission_of_caller() -> int:
    """Returns the flag that decides how a full store treats the caller's writes."""
    return _ADMISSIONS[_role_of_caller()]
