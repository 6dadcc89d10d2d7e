"""Carries out the options of `metastore queues NAME`."""

import sys
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from itertools import islice
from typing import Any

import click

from metastore.activity.findings import judge_queue
from metastore.activity.messages import MessageInfo, MessageState
from metastore.activity.queue_listing import (
    QueueInfo,
    read_queues,
    with_messages,
)
from metastore.activity.queues import queue_prefix
from metastore.cli.activity.listing import (
    display_name,
    report_findings,
    to_json,
    when,
)
from metastore.cli.activity.queue_tables import CANCELLED, show_message, show_queue, show_state
from metastore.cli.exit_codes import ExitCode, fail, warn
from metastore.cli.streams import echo
from metastore.cli.terminal.printing import (
    TABLE,
    progress_bar,
    write_document,
    write_item,
)
from metastore.client.activity.dead_letters import end_dead_letters, to_message_id
from metastore.client.activity.queue_control import QueueControl
from metastore.client.activity.queue_lookup import Cursor, QueueLookup
from metastore.client.activity.reading import RequestReader, Requests
from metastore.client.process.coroutine_runner import run

ALL = "all"
MESSAGES_SHOWN = 20


class QueueActions:
    """Each method prints its result in the format `output`, and exits with 1 if it has failed."""

    def __init__(
        self, requests: Requests, namespace: bytes, name: bytes, output: str, *, shows_headers: bool
    ) -> None:
        self._requests = requests
        self._namespace = namespace
        self._name = name
        self._output = output
        self._shows_headers = shows_headers
        self._title = f"the queue {display_name(namespace + name)}"
        self._control = QueueControl(requests, queue_prefix(namespace, name))
        self._lookup = QueueLookup(requests, queue_prefix(namespace, name))

    def show_overview(self, ctx: click.Context, limit: int | None) -> None:
        reader = RequestReader(self._requests)
        limit = limit or MESSAGES_SHOWN
        queue = run(with_messages(reader, self._read_info(), limit))
        findings = judge_queue(queue, datetime.now(UTC))
        if self._output == TABLE:
            show_queue(queue, limit)
        else:
            write_document(to_json(queue) | {"findings": to_json(findings)}, self._output)
        report_findings(ctx, findings)

    def show_message(self, message_id: str) -> None:
        message = run(self._lookup.message(message_id))
        if message is None:
            fail(f"message {message_id} of {self._title} is {_condition(None)}")
        self._show(message)

    def _show(self, message: MessageInfo) -> None:
        if self._output == TABLE:
            show_message(message, shows_headers=self._shows_headers)
        else:
            write_document(self._to_json(message), self._output)
        if message.state in ("ready", "blocked", "delayed"):
            self._warn_if_paused()

    def _to_json(self, message: MessageInfo) -> Any:
        return to_json(message) | ({"headers": message.headers} if self._shows_headers else {})

    def show_group(self, group: bytes) -> None:
        where = f"in the group {display_name(group)}"
        if first := run(self._lookup.first_of(group)):
            self._show(first[0])
            if (count := first[0].slot_count) > 1:
                warn(f"{count} messages {where} have a slot; list them with --state taken or ready")
        elif run(self._lookup.count(group)):
            fail(f"a message with a slot {where} is gone; list the others with --state blocked")
        else:
            fail(f"{self._title} has no waiting or taken messages {where}")

    def show_state(self, state: MessageState, limit: int | None, group: bytes = b"") -> None:
        messages = self._messages(Cursor(state, group=group))
        if self._output == TABLE:
            owner = "group" if group else "queue"
            show_state(state, islice(messages, limit or MESSAGES_SHOWN), owner)
            if next(messages, None) is not None:
                echo("and more; raise --limit, or export all of them with -o json")
            return
        if sys.stdout.isatty():  # no progress bar here, because it would overwrite the output
            for message in islice(messages, limit):
                write_item(self._to_json(message), self._output)
        else:
            with progress_bar() as show:
                for count, message in enumerate(islice(messages, limit), 1):
                    write_item(self._to_json(message), self._output)
                    show(f"exported {count} messages", count, 0)
        if next(messages, None) is not None:
            warn("there are more messages; omit --limit to export all of them")

    def pause(self) -> None:
        is_changed = run(self._control.pause())
        text = "is paused; taken messages still finish" if is_changed else "was already paused"
        self._report(f"{self._title} {text}", {"is_paused": True, "is_changed": is_changed})

    def resume(self) -> None:
        is_changed = run(self._control.resume())
        text = "is resumed" if is_changed else "was not paused"
        self._report(f"{self._title} {text}", {"is_paused": False, "is_changed": is_changed})

    def retry_now(self, ids: Sequence[str]) -> None:
        missed = []
        if ALL in ids:
            with progress_bar() as show:
                count = run(
                    self._control.retry_all_now(
                        lambda done: show(f"made {done} messages ready", done, 0)
                    )
                )
        else:
            missed = [given for given in ids if not run(self._control.retry_now(given))]
            count = len(ids) - len(missed)
        self._report(f"made {_counted(count, 'message')} ready", {"retried": count})
        self._warn_if_paused()
        self._fail_for(missed, "is not waiting for a retry")

    def cancel(self, ids: Sequence[str], *, running: bool) -> None:
        missed = [given for given in ids if not run(self._control.cancel(given, running=running))]
        count = len(ids) - len(missed)
        self._report(f"cancelled {_counted(count, 'message')}", {"cancelled": count})
        self._fail_for(missed, "was not cancelled", if_taken="; pass --running to stop it")

    def cancel_unique(self, name: bytes, *, running: bool) -> None:
        named = f"with the unique name {display_name(name)}"
        if not run(self._control.cancel(None, unique=name, running=running)):
            hint = "" if running else "; pass --running to stop a taken one"
            fail(f"{self._title} has no message {named} that can be cancelled{hint}")
        kind = "waiting and running" if running else "waiting"
        self._report(f"cancelled the {kind} messages {named}", {"is_changed": True})

    def purge(self, *, is_confirmed: bool) -> None:
        queue = self._read_info()
        if not is_confirmed:
            blocked = f", {queue.blocked_count} blocked" if queue.blocked_count else ""
            counts = f"{queue.ready_count} ready{blocked} and {queue.delayed_count} delayed"
            self._confirm_deletion(f"{counts} messages")
        total = queue.ready_count + queue.blocked_count + queue.delayed_count
        with progress_bar() as show:
            count = run(self._control.purge(lambda done: show("purging", done, total)))
        self._report(f"purged {_counted(count, 'message')}", {"purged": count})

    def purge_group(self, group: bytes, *, is_confirmed: bool) -> None:
        if not is_confirmed:
            amount = _counted(run(self._lookup.count(group)), "message")
            self._confirm_deletion(f"up to {amount} in the group {display_name(group)}")
        count = run(self._control.purge_group(group))
        self._report(f"purged {_counted(count, 'message')}", {"purged": count})
        if left := run(self._lookup.count(group)):
            warn(f"the group still has {_counted(left, 'taken or new message')}; purge it again")

    def requeue(self, ids: Sequence[str]) -> None:
        self._end_dead_letters(ids, is_requeued=True)

    def discard(self, ids: Sequence[str], *, is_confirmed: bool) -> None:
        if ALL in ids and not is_confirmed:
            self._confirm_deletion(_counted(self._read_info().dead_letter_count, "dead letter"))
        self._end_dead_letters(ids, is_requeued=False)

    def _confirm_deletion(self, amount: str) -> None:
        """Exits unless the user agrees. Raises click.UsageError if there is no terminal to ask."""
        messages = f"{amount} of {self._title}"
        if not sys.stdin.isatty():
            raise click.UsageError(f"this deletes {messages}; pass --yes if you intend that")
        if not click.confirm(f"Delete {messages}?", err=True):
            fail("nothing was deleted")

    def _end_dead_letters(self, given: Sequence[str], *, is_requeued: bool) -> None:
        ids = None if ALL in given else sorted(map(to_message_id, given))
        queue = self._namespace, self._name
        count = run(end_dead_letters(self._requests, *queue, ids, is_requeued=is_requeued))
        done = "requeued" if is_requeued else "discarded"
        self._report(f"{done} {_counted(count, 'dead letter')}", {done: count})
        if is_requeued:
            self._warn_if_paused()
        if ids is not None and count < len(ids):
            fail(f"{len(ids) - count} of the given IDs did not match a dead letter")

    def _read_info(self) -> QueueInfo:
        reader = RequestReader(self._requests)
        return run(read_queues(reader, self._namespace, [self._name], datetime.now(UTC)))[0]

    def _messages(self, cursor: Cursor | None) -> Iterator[MessageInfo]:
        while cursor is not None:
            messages, cursor = run(self._lookup.page(cursor))
            yield from messages

    def _report(self, text: str, document: dict[str, int]) -> None:
        if self._output == TABLE:
            echo(text)
        else:
            write_document(document, self._output)

    def _warn_if_paused(self) -> None:
        if run(self._control.is_paused()):
            warn(f"{self._title} is paused, so its messages wait for --resume")

    def _fail_for(self, ids: Sequence[str], problem: str, if_taken: str = "") -> None:
        for message_id in ids:
            message = run(self._lookup.message(message_id))
            warn(f"message {message_id} {problem}: it is {_condition(message, if_taken)}")
        if ids:
            raise click.exceptions.Exit(ExitCode.FAILED)


def _condition(message: MessageInfo | None, if_taken: str = "") -> str:
    if message is None:
        return "done, cancelled or unknown"
    if message.is_cancelled:
        return f"already {CANCELLED}, but its run has not ended"
    return {
        "ready": "ready",
        "blocked": "blocked behind another message of its group",
        "delayed": f"scheduled to run {when(message.due)}",
        "taken": f"taken by a worker{if_taken}",
        "dead": "a dead letter; use --requeue or --discard",
    }[message.state]


def _counted(count: int, noun: str) -> str:
    return f"{count} {noun}{'' if count == 1 else 's'}"
