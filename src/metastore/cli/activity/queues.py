"""The command `metastore queues`: checks its options, and finds the queue that they apply to."""

import os
from collections.abc import Callable
from contextlib import suppress
from difflib import get_close_matches
from typing import Any, NamedTuple

import click
from click.core import ParameterSource

from metastore.activity.messages import MESSAGE_STATES
from metastore.activity.queue_listing import is_in_use, read_queue_names
from metastore.activity.queues import queue_prefix
from metastore.activity.survey import QUEUES_MAX
from metastore.cli.activity.listing import (
    display_name,
    find_all,
    list_all,
    report_findings,
    to_json,
)
from metastore.cli.activity.queue_actions import ALL, MESSAGES_SHOWN, QueueActions
from metastore.cli.activity.queue_tables import show_queues
from metastore.cli.addresses import open_client
from metastore.cli.exit_codes import fail, warn
from metastore.cli.terminal.printing import TABLE, output_option, write_document
from metastore.client.activity.dead_letters import to_message_id
from metastore.client.activity.reading import RequestReader, Requests, readable_namespaces
from metastore.client.arguments import to_queue_prefix, to_tag
from metastore.client.client import Client
from metastore.client.errors import InvalidRequest, PermissionDenied
from metastore.client.process.coroutine_runner import run
from metastore.transport.protocol.queue_keys import public_id

NAMES_SHOWN = 20  # maximum number of queue names suggested for a mistyped name


class _Candidate(NamedTuple):
    """One way to split the argument NAME."""

    namespace: bytes
    name: bytes
    is_used: bool  # the queue has messages or consumers, or is paused


def _checked_id(given: str) -> str:
    try:
        return public_id(to_message_id(given))
    except InvalidRequest as error:
        raise click.BadParameter(str(error)) from None


def _checked_tag(given: str, label: str) -> bytes:
    try:
        return to_tag(os.fsencode(given), label)
    except InvalidRequest as error:
        raise click.BadParameter(str(error).partition(";")[0]) from None


def _checked_id_or_all(given: str) -> str:
    return ALL if given == ALL else _checked_id(given)


def _ids_option(name: str, text: str, *, allows_all: bool = True) -> Callable[[Any], Any]:
    """Declares an option whose IDs are all checked before any message is changed."""
    return click.option(
        name,
        type=_checked_id_or_all if allows_all else _checked_id,
        metavar="ID",
        multiple=True,
        callback=lambda _ctx, _param, ids: tuple(dict.fromkeys(ids)),
        help=f"{text} Repeatable.",
    )


@click.command()
@click.argument("name", required=False)
@click.option(
    "--namespace",
    metavar="PREFIX",
    default="",
    help="The whole namespace of NAME, such as shop/. Without NAME, list only this namespace and "
    "the namespaces nested in it.",
)
@click.option(
    "--pause",
    is_flag=True,
    help="Stop all workers from taking messages of NAME. Sending continues.",
)
@click.option("--resume", is_flag=True, help="Resume the paused queue NAME.")
@click.option(
    "--message",
    type=_checked_id,
    metavar="ID",
    help="Show this message, with its failures and its whole body.",
)
@click.option(
    "--state",
    type=click.Choice(MESSAGE_STATES),
    help="List the messages in this state. With -o json, export all of them as JSON lines with "
    "whole bodies.",
)
@click.option(
    "--group",
    type=lambda given: _checked_tag(given, "a group"),
    metavar="GROUP",
    help="Show the message that has had a slot of this group the longest, which is the first "
    "message of an ordered group. Or limit --state or --purge to the group.",
)
@click.option(
    "--show-headers",
    is_flag=True,
    help="Also print the values of the headers, which can hold secrets. It applies to a single "
    "message, and to an export with --state and -o json.",
)
@_ids_option("--retry-now", "End the wait for a retry of this message, or of `all` messages.")
@_ids_option("--cancel", "Delete this ready, blocked or delayed message.", allows_all=False)
@click.option(
    "--cancel-unique",
    type=lambda given: _checked_tag(given, "a unique name"),
    metavar="UNIQUE",
    help="Delete the ready, blocked and delayed messages that were sent with this unique name.",
)
@click.option(
    "--running",
    is_flag=True,
    help="With --cancel or --cancel-unique, also cancel a taken message. Its consumer is told to "
    "stop, and the message is not retried.",
)
@click.option(
    "--purge",
    is_flag=True,
    help="Delete all ready, blocked and delayed messages. Taken messages and dead letters are "
    "kept.",
)
@_ids_option("--requeue", "Requeue this dead letter, or `all` of them.")
@_ids_option("--discard", "Delete this dead letter, or `all` of them.")
@click.option(
    "--yes",
    is_flag=True,
    help="Do not ask before --purge or `--discard all`. Also needed to pause a queue that has no "
    "messages and no consumers.",
)
@click.option(
    "--limit",
    type=click.IntRange(1, 1000),
    metavar="COUNT",
    help=f"Maximum number of messages of each kind to show. The default is {MESSAGES_SHOWN}, "
    "and no limit for an export.",
)
@output_option
@click.pass_context
def queues(
    ctx: click.Context,
    /,
    name: str | None,
    *,
    namespace: str,
    yes: bool,
    limit: int | None,
    group: bytes | None,
    running: bool,
    show_headers: bool,
    output: str,
    **options: Any,
) -> None:
    """List the queues, and report any problems.

    With NAME, show that queue's consumers, its most blocked groups, and its taken and failed
    messages, pause it, or find, retry or delete its messages. NAME can begin with the queue's
    namespace.

    \b
    metastore queues
    metastore queues mails
    metastore queues mails --pause
    metastore queues mails --message 12070000
    metastore queues mails --group ann --state blocked
    metastore queues mails --retry-now all
    metastore queues mails --cancel 12070000 --running
    metastore queues mails --state dead -o json > dead.jsonl
    metastore queues mails --requeue all

    A message is ready (waiting for a worker), blocked (behind another message of its group),
    delayed (not due yet, or waiting for a retry), taken (being processed), or a dead letter (no
    longer retried). Finished messages leave no record.

    Exit codes: 0 no problems, or the action succeeded; 1 a queue has dead letters, a message that
    has been ready or blocked for 15 minutes or a hanging consumer, or there is no such queue or
    message.
    """
    given = [f"--{option.replace('_', '-')}" for option, value in options.items() if value]
    if len(given) > 1:
        ctx.fail(f"{' and '.join(given)} are mutually exclusive")
    if name is None and (given or limit or group):
        ctx.fail("specify the NAME of a queue")
    if group and given and not (options["state"] or options["purge"]):
        ctx.fail(f"--group cannot be combined with {given[0]}")
    if limit and (given or group) and not options["state"]:
        other = given[0] if given else "--group alone"
        ctx.fail(f"--limit only shortens listings, and cannot be combined with {other}")
    if running and not (options["cancel"] or options["cancel_unique"]):
        ctx.fail("--running needs --cancel or --cancel-unique")
    is_export = options["state"] and output != TABLE
    if show_headers and not (options["message"] or is_export or (group and not given)):
        ctx.fail("--show-headers needs --message, --group alone, or --state with -o json")
    with open_client(ctx, Client) as client:
        requests = client._make_backend()
        if name is None:
            _show_all(ctx, requests, namespace, output)
            return
        reader = RequestReader(requests)
        found = _find(ctx, reader, namespace, name)
        if not found.is_used:
            _check_unused(reader, namespace, name, options, yes=yes)
            if options["pause"]:
                warn(
                    f"taking '{display_name(found.name)}' as the queue's name; if that is wrong, "
                    "undo this with --resume, and pass the queue's namespace as --namespace"
                )
        queue = QueueActions(
            requests, found.namespace, found.name, output, shows_headers=show_headers
        )
        if not group:
            _act(ctx, queue, options, limit, yes=yes, running=running)
        elif options["purge"]:
            queue.purge_group(group, is_confirmed=yes)
        elif options["state"]:
            queue.show_state(options["state"], limit, group)
        else:
            queue.show_group(group)


def _act(
    ctx: click.Context,
    queue: QueueActions,
    options: dict[str, Any],
    limit: int | None,
    *,
    yes: bool,
    running: bool,
) -> None:
    if options["pause"]:
        queue.pause()
    elif options["resume"]:
        queue.resume()
    elif options["message"]:
        queue.show_message(options["message"])
    elif options["state"]:
        queue.show_state(options["state"], limit)
    elif options["retry_now"]:
        queue.retry_now(options["retry_now"])
    elif options["cancel"]:
        queue.cancel(options["cancel"], running=running)
    elif options["cancel_unique"]:
        queue.cancel_unique(options["cancel_unique"], running=running)
    elif options["purge"]:
        queue.purge(is_confirmed=yes)
    elif options["requeue"]:
        queue.requeue(options["requeue"])
    elif options["discard"]:
        queue.discard(options["discard"], is_confirmed=yes)
    else:
        queue.show_overview(ctx, limit)


def _show_all(ctx: click.Context, requests: Requests, namespace: str, output: str) -> None:
    activity = list_all(requests, namespace, "queue")
    if output == TABLE:
        show_queues(activity.queues)
    else:
        document = to_json(activity)
        del document["jobs"]
        write_document(document, output)
    report_findings(ctx, activity.findings)


def _find(ctx: click.Context, reader: RequestReader, namespace: str, name: str) -> _Candidate:
    """Decides where the namespace ends in NAME. Exits if several queues in use have this name."""

    def read(prefix: bytes, rest: bytes) -> _Candidate:
        return _Candidate(prefix, rest, run(is_in_use(reader, queue_prefix(prefix, rest))))

    if name and ctx.get_parameter_source("namespace") is not ParameterSource.DEFAULT:
        return read(os.fsencode(namespace), os.fsencode(name))
    readable = list(find_all(namespace, name, read))
    used = [candidate for candidate in readable if candidate.is_used]
    if len(used) > 1:
        choices = (
            f"--namespace '{display_name(prefix)}' '{display_name(rest)}'"
            for prefix, rest, _ in used
        )
        ctx.fail(f"several queues have this name; use {' or '.join(choices)}")
    if used:
        return used[0]
    # A drained queue has no keys, so the other queues of a namespace are the only evidence.
    for candidate in reversed(readable):
        with suppress(PermissionDenied):
            names, _ = run(read_queue_names(reader, candidate.namespace, 1))
            if names:
                return candidate
    return readable[0]


def _check_unused(
    reader: RequestReader, namespace: str, name: str, options: dict[str, Any], *, yes: bool
) -> None:
    """Exits unless the options make sense for a drained queue, which looks like a typo."""
    try:
        to_queue_prefix(name)
    except InvalidRequest as error:
        raise click.UsageError(str(error)) from None
    if options["pause"] and yes:
        return
    whole = display_name(os.fsencode(namespace + name))
    text = (
        f"the queue '{display_name(os.fsencode(name))}' has no messages, no consumers and no pause"
    )
    text += "; check its name"
    if namespace:
        text += f" and that '{display_name(os.fsencode(namespace))}' is its whole namespace"
    if options["message"]:
        warn(text)
        return
    if options["pause"]:
        text += ", or pass --yes to pause it anyway"
    if names := run(_readable_names(reader, os.fsencode(namespace), os.fsencode(name))):
        closest = get_close_matches(whole, names, NAMES_SHOWN, cutoff=0)
        text += f"\nqueues: {', '.join(closest)}"
        if len(names) > len(closest):
            text += ", and more"
    fail(text)


async def _readable_names(reader: RequestReader, namespace: bytes, name: bytes) -> list[str]:
    """Returns the queues of the widest readable namespace with which `name` can begin."""
    for length in range(len(name)):
        with suppress(PermissionDenied):
            namespaces = await readable_namespaces(reader, namespace + name[:length])
            names: list[str] = []
            for prefix in sorted(namespaces.prefixes):
                found, _ = await read_queue_names(reader, prefix, QUEUES_MAX - len(names))
                names += (display_name(prefix + queue) for queue in found)
            return names
    return []
