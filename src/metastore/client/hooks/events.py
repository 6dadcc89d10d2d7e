"""The events that hooks receive. Their reprs omit whatever can contain a header's value."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Literal

type AttemptOutcome = Literal[
    "succeeded", "failed", "postponed", "timed_out", "cancelled", "interrupted"
]


@dataclass(slots=True, kw_only=True, eq=False)
class Send:
    """A message that is being sent. The last three attributes are set when the hooks resume.

    Attributes:
        queue: The name of the queue, without the client's namespace.
        group: The group of the message, or None.
        headers: The headers of the message, which a hook can change before it yields. An invalid or
            oversized addition is dropped with a warning.
        is_deferred: True for `ops.enqueue` and the outbox, which only prepare a message that a
            transaction may send later.
        message_id: The ID of the message, or None after an error or if the send is deferred.
        duration_s: How many seconds the send took.
        error: The exception that the sender gets, or None.
    """

    queue: str
    group: str | None = None
    headers: dict[str, str] = field(default_factory=dict, repr=False)
    is_deferred: bool = False
    message_id: str | None = None
    duration_s: float = 0.0
    error: BaseException | None = field(default=None, repr=False)


@dataclass(slots=True, kw_only=True, eq=False)
class Attempt:
    """One call of an application's function. The last three attributes are set when hooks resume.

    Attributes:
        kind: "message" for `consume`, "job" for `every`, "once", or "task" for a Django task.
        name: The name of the queue or the job, or the module path of the task.
        number: The number of the attempt, starting at 1.
        queue: The name of the queue, or None for a job or `once`.
        message_id: The ID of the message, or None for a job or `once`.
        group: The group of the message, or None.
        headers: The headers of the message. Empty for a job or `once`.
        waited_s: How many seconds the message was due before a worker claimed it for this attempt,
            including the time behind other messages of its group. None if that is unknown, and for
            a job or `once`.
        outcome: "succeeded", "failed", "postponed" (by RetryAfter), "timed_out" (by
            `time_limit_s`), "cancelled" (by `Queue.cancel`) or "interrupted" (by a stop or a lost
            lease).
        duration_s: How many seconds the function ran.
        error: The exception that is raised at the hook's `yield`, or None after a success.
    """

    kind: Literal["message", "job", "once", "task"]
    name: str
    number: int
    queue: str | None = None
    message_id: str | None = None
    group: str | None = None
    headers: Mapping[str, str] = field(default_factory=dict, repr=False)
    waited_s: float | None = None
    outcome: AttemptOutcome | None = None
    duration_s: float = 0.0
    error: BaseException | None = field(default=None, repr=False)
