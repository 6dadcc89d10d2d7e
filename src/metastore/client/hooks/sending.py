"""Runs the application's hooks around a send, and checks what they add to its headers."""

from typing import Self

from msgspec.structs import replace

from metastore.client.arguments import to_name, to_tag, unescaped
from metastore.client.errors import InvalidRequest
from metastore.client.hooks.events import Send
from metastore.client.hooks.registry import HOOKS, Hook, HookStack
from metastore.client.process.log import LOG
from metastore.client.requests.enqueueing import MessageOptions, to_headers
from metastore.transport.protocol.group_keys import public_group


class Sending:
    """Surrounds one send. Entering raises InvalidRequest if the caller's headers are invalid.

        with Sending(queue, options) as sending:
            sending.message_id = send(to_enqueue(queue, value, sending.options))

    Attributes:
        options: Inside the block, the given options with the headers that the hooks have left.
        message_id: The block sets it for the hooks, unless the send `is_deferred`.
    """

    message_id: str | None = None
    _stack: HookStack[Send] | None = None

    def __init__(
        self, queue: str | bytes, options: MessageOptions, *, is_deferred: bool = False
    ) -> None:
        self.options = options
        self._queue = queue
        self._is_deferred = is_deferred

    def __enter__(self) -> Self:
        if HOOKS:
            try:
                self._start()
            except BaseException as error:
                self.__exit__(None, error)
                raise
        return self

    def __exit__(self, _: object, error: BaseException | None, *__: object) -> None:
        # Forgotten first, because the event gets an exception whose traceback refers to `self`.
        stack, self._stack = self._stack, None
        if stack is not None:
            stack.event.message_id = self.message_id
            stack.finish(error)

    def _start(self) -> None:
        name = to_name(unescaped(self._queue), "queue").decode(errors="replace")
        accepted = given = to_headers(self.options.headers)
        group = public_group(to_tag(self.options.group, "group"))
        send = Send(queue=name, group=group, headers=dict(given), is_deferred=self._is_deferred)

        def check(hook: Hook) -> None:
            nonlocal accepted
            if send.headers != accepted:
                accepted = _valid_changes(accepted, send.headers, hook)
            send.headers = dict(accepted)

        self._stack = HookStack(send)
        self._stack.start(check)
        if accepted != given:
            self.options = replace(self.options, headers=accepted or None)


def _valid_changes(before: dict[str, str], after: object, hook: Hook) -> dict[str, str]:
    """Returns the headers that a hook has left, without its invalid or oversized changes."""
    if not isinstance(after, dict):
        LOG.warning("hook's headers dropped: hook=%r reason=they are not a dict", hook)
        return before
    try:
        return to_headers(after)
    except InvalidRequest:
        accepted = {name: value for name, value in before.items() if name in after}
    for name, value in after.items():
        try:
            accepted = to_headers(accepted | {name: value})
        except InvalidRequest as error:
            LOG.warning("hook's header dropped: hook=%r reason=%s", hook, str(error))
    return accepted
