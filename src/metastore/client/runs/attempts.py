"""Runs the application's hooks around a call.

The hooks get a Context of their own, because a call can begin in a thread and end in a task, and a
variable can be reset only in the context in which it was set. The call's context gets copies of
their values, which therefore outlast the hooks, for the log of a failure.
"""

import os
from contextvars import Token, copy_context

from metastore.client.hooks.events import AttemptOutcome
from metastore.client.hooks.registry import HOOKS, HookStack
from metastore.client.runs.calls import Call, Outcome, time_limit_error

# A slow hook must not fail work that has finished, but one that hangs must not stall its worker.
HOOKS_GRACE_S = 10.0
_UNSET = object()


def start_hooks(call: Call) -> list[Token[object]]:
    """Starts the hooks, and copies their variables to the current context. Returns the tokens that
    undo this. Call `finish_hooks` also after an exception."""
    if not HOOKS:
        return []
    context, stack = copy_context(), HookStack(call.make_attempt())
    call.hooks = context, stack
    context.run(stack.start)
    return [one.set(value) for one, value in context.items() if one.get(_UNSET) is not value]


def finish_hooks(call: Call, failure: BaseException | None) -> None:
    """Resumes the hooks of a call whose function has ended with this exception, or without one."""
    if call.hooks is None or os.getpid() != call.leased.process_id:
        return  # if the function has forked, only the parent process reports the result
    (context, stack), handled = call.hooks, call.handled_failure
    call.hooks = call.handled_failure = None  # their tracebacks refer to the call
    call.grace_s = HOOKS_GRACE_S
    call.note_end(failure)
    stack.event.outcome, error = _result(call, call.counted_failure(failure), handled)
    context.run(stack.finish, error)


def _result(
    call: Call, failure: BaseException | None, handled: BaseException | None
) -> tuple[AttemptOutcome, BaseException | None]:
    """Returns the outcome that hooks see, and the exception that is raised in them."""
    match outcome := call.outcome(failure):
        case Outcome.TIMED_OUT | Outcome.CANCELLED if call.timed_out_s is not None:
            error = time_limit_error(call.timed_out_s)
            error.__cause__ = handled if failure is None else failure
            return "timed_out" if outcome is Outcome.TIMED_OUT else "cancelled", error
        case _ if handled is not None:
            return "failed", handled
        case Outcome.SUCCEEDED:
            return "succeeded", None
        case Outcome.CANCELLED:
            return "cancelled", failure
        case Outcome.GAVE_UP | Outcome.DISRUPTED:
            return "interrupted", failure
        case _ if failure is not None and call.is_postponed_by(failure):
            return "postponed", failure
        case _:
            return "failed", failure
