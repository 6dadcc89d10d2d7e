"""The command `metastore queues`."""

from collections.abc import Sequence
from datetime import UTC, datetime

import click

from metastore.activity.findings import judge_queue
from metastore.activity.queue_listing import MessageInfo, QueueInfo, read_queues, with_messages
from metastore.cli.activity.listing import (
    find_or_none,
    list_all,
    namespace_option,
    plain,
    report_findings,
    text_of,
    when,
    who,
    write_facts,
    write_rows,
    write_section,
)
from metastore.cli.addresses import open_client
from metastore.cli.exit_codes import fail
from metastore.cli.terminal.printing import TABLE, output_option, printable, write_document
from metastore.client.activity.dead_letters import end_dead_letters, to_message_id
from metastore.client.activity.reading import RequestReader, Requests
from metastore.client.coroutine_runner import run
from metastore.client.errors import InvalidRequest

ALL = "all"
CHARACTERS_SHOWN = 60  # of a body or a reason in a table


@click.command()
@click.argument("name", required=False)
@namespace_option
@click.option(
    "--requeue",
    metavar="ID",
    multiple=True,
    help="Requeue this dead letter of NAME, or `all` of them. Repeatable.",
)
@click.option(
    "--discard",
    metavar="ID",
    multiple=True,
    help="Delete this dead letter of NAME, or `all` of them. Repeatable.",
)
@click.option(
    "--limit",
    type=click.IntRange(1, 1000),
    default=20,
    show_default=True,
    metavar="COUNT",
    help="Maximum number of messages of each kind to show for NAME.",
)
@output_option
@click.pass_context
def queues(
    ctx: click.Context,
    *,
    name: str | None,
    namespace: str,
    requeue: tuple[str, ...],
    discard: tuple[str, ...],
    limit: int,
    output: str,
) -> None:
    """List the queues, and report any problems.

    With NAME, show that queue's consumers and its taken and failed messages, or requeue or discard
    its dead letters.

    \b
    metastore queues
    metastore queues mails
    metastore queues mails --requeue all
    metastore queues mails --discard 1207

    A message is ready (waiting for a worker), delayed (not due yet, or waiting for a retry), taken
    (being processed), or a dead letter (no longer retried).

    Exit codes: 0 no problems, or the action succeeded; 1 a queue has dead letters, a message that
    has been ready for 15 minutes or a hanging consumer, or there is no such queue or message.
    """
    if requeue and discard:
        ctx.fail("--requeue and --discard are mutually exclusive")
    if name is None and (requeue or discard):
        ctx.fail("specify the NAME of a queue")
    with open_client(ctx) as client:
        requests = client._make_backend()
        if name is None:
            _show_all(ctx, requests, namespace, output)
            return
        queue = find_or_none(namespace, name, lambda *parts: _read_or_none(requests, *parts))
        if queue is None:
            fail(f"the queue {namespace + name!r} has no messages and no consumers")
        if requeue or discard:
            _end_dead(requests, queue, requeue or discard, output, is_requeued=bool(requeue))
            return
        queue = run(with_messages(RequestReader(requests), queue, limit))
    findings = judge_queue(queue, datetime.now(UTC))
    if output == TABLE:
        _show_one(queue)
    else:
        write_document(plain(queue) | {"findings": plain(findings)}, output)
    report_findings(ctx, findings)


def _read_or_none(requests: Requests, namespace: bytes, name: bytes) -> QueueInfo | None:
    (queue,) = run(read_queues(RequestReader(requests), namespace, [name], datetime.now(UTC)))
    return queue if queue.consumers or any(_counts(queue)) else None


def _end_dead(
    requests: Requests, queue: QueueInfo, given: Sequence[str], output: str, *, is_requeued: bool
) -> None:
    try:
        named = {to_message_id(one) for one in given if one != ALL}
    except InvalidRequest as error:
        raise click.UsageError(str(error)) from None
    ids = None if ALL in given else sorted(named)
    ending = end_dead_letters(requests, queue.namespace, queue.name, ids, is_requeued=is_requeued)
    count, done = run(ending), "requeued" if is_requeued else "discarded"
    if output == TABLE:
        click.echo(f"{done} {count} dead letter{'' if count == 1 else 's'}")
    else:
        write_document({done: count}, output)
    if ids is not None and count < len(ids):
        fail(f"{len(ids) - count} of the given IDs did not match a dead letter")


def _show_all(ctx: click.Context, requests: Requests, namespace: str, output: str) -> None:
    activity = list_all(requests, namespace, "queue")
    if output == TABLE:
        columns = ("name", "ready", "delayed", "taken", "dead", "oldest ready", "consumers")
        rows = [
            (
                text_of(queue.namespace + queue.name),
                *_counts(queue),
                when(queue.waiting_since),
                len(queue.consumers),
            )
            for queue in activity.queues
        ]
        write_rows(columns, rows, "no queues with messages or consumers found")
        for queue in activity.queues:
            if queue.retry_reason:
                name, reason = text_of(queue.namespace + queue.name), _brief(queue.retry_reason)
                click.echo(f"{name}: a message is waiting for a retry: {printable(reason)}")
    else:
        document = plain(activity)
        del document["jobs"]
        write_document(document, output)
    report_findings(ctx, activity.findings)


def _show_one(queue: QueueInfo) -> None:
    write_facts(
        {
            "name": text_of(queue.namespace + queue.name),
            **dict(zip(("ready", "delayed", "taken", "dead"), _counts(queue), strict=True)),
            "oldest ready": when(queue.waiting_since),
        }
    )
    if queue.consumers:
        click.echo()
    rows = [
        (f"{one.host}:{one.pid}", one.function, one.concurrency, one.limit or "-", when(one.since))
        for one in queue.consumers
    ]
    write_rows(("consumer", "function", "concurrency", "queue limit", "since"), rows)
    _show_taken(queue.taken_messages)
    _show_messages("to be retried", queue.retried_messages)
    _show_messages("dead letter", queue.dead_letters)
    if (hidden := queue.dead_letter_count - len(queue.dead_letters)) > 0:
        click.echo(f"and {hidden} more; use --limit to show them")
    shown = set()  # many messages fail in the same way
    for message in (*queue.dead_letters, *queue.retried_messages, *queue.taken_messages):
        text = next((one.traceback for one in reversed(message.failures) if one.traceback), "")
        if text and (stack := text.rstrip().rpartition("\n")[0]) not in shown:
            shown.add(stack)
            write_section(f"message {message.id} failed:", text)


def _show_taken(messages: Sequence[MessageInfo]) -> None:
    if messages:
        click.echo()
    rows = [
        (one.id, one.attempts, _summary(one), who(claim), when(claim.since))
        for one in messages
        if (claim := one.claim)
    ]
    write_rows(("taken message", "attempts", "body", "process", "since"), rows)


def _show_messages(title: str, messages: Sequence[MessageInfo]) -> None:
    if messages:
        click.echo()
    rows = [
        (one.id, one.attempts, one.postponements, _summary(one), _brief(one.reason))
        for one in messages
    ]
    write_rows((title, "attempts", "postponed", "body", "reason"), rows)


def _brief(reason: str) -> str:
    return reason.partition("\n")[0][: 2 * CHARACTERS_SHOWN]


def _summary(message: MessageInfo) -> str:
    if message.task_id:  # the id stays whole, because `revoke` needs it
        return printable(f"{message.task_name[-CHARACTERS_SHOWN:]} {message.task_id}")
    return text_of(message.body)[:CHARACTERS_SHOWN]


def _counts(queue: QueueInfo) -> tuple[int, ...]:
    return queue.ready_count, queue.delayed_count, queue.taken_count, queue.dead_letter_count
