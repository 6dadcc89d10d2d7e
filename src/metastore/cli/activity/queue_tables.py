"""Prints queues and their messages as tables."""

from collections.abc import Iterable, Sequence
from datetime import UTC, datetime

from metastore.activity.blocked_groups import GROUPS_SHOWN, BlockedGroup
from metastore.activity.messages import BODY_BYTES_MAX, MESSAGE_STATES, MessageInfo, MessageState
from metastore.activity.names import encode_name
from metastore.activity.queue_listing import (
    QueueInfo,
)
from metastore.activity.workers import ClaimInfo
from metastore.base.user_text import printable
from metastore.cli.activity.listing import (
    brief,
    display_name,
    name_of,
    when,
    who,
    write_facts,
    write_rows,
    write_section,
)
from metastore.cli.streams import echo

CHARACTERS_SHOWN = 60  # tables cut a message body to this length
CANCELLED = "cancelled or replaced"


def show_queues(queues: Sequence[QueueInfo]) -> None:
    columns = ("name", *MESSAGE_STATES, "oldest ready", "consumers", "state")
    rows = [
        (
            name_of(queue),
            *_counts(queue),
            when(queue.waiting_since),
            f"{len(queue.consumers)}+" if queue.has_more_consumers else len(queue.consumers),
            _state(queue),
        )
        for queue in queues
    ]
    write_rows(columns, rows, "no queues with messages or consumers found")
    for queue in queues:
        if reason := printable(brief(queue.retry_reason)):
            echo(f"{name_of(queue)}: a message is waiting for a retry: {reason}")
        if stuck := next((one for one in queue.blocked_groups if one.is_stuck), None):
            echo(f"{name_of(queue)}: the group {display_name(encode_name(stuck.name))} is stuck")


def show_queue(queue: QueueInfo, limit: int) -> None:
    """`limit` is the length at which the lists of messages were cut."""
    write_facts(
        {
            "name": name_of(queue),
            "state": _state(queue),
            **dict(zip(MESSAGE_STATES, _counts(queue), strict=True)),
            "oldest ready": when(queue.waiting_since),
            **({"oldest blocked": _since(queue.blocked_since)} if queue.blocked_count else {}),
        }
    )
    if queue.consumers:
        echo()
    rows = [
        (f"{one.host}:{one.pid}", one.function, one.concurrency, one.limit or "-", when(one.since))
        for one in queue.consumers
    ]
    write_rows(("consumer", "function", "concurrency", "queue limit", "since"), rows)
    if queue.has_more_consumers:
        echo("and more consumers")
    _show_abandoned(queue)
    _show_groups(queue)
    _show_taken(queue.taken_messages)
    if queue.taken_count > limit:
        _show_omitted(queue.taken_count - len(queue.taken_messages))
    _show_messages("to be retried", queue.retried_messages)
    if queue.are_retries_sampled:
        echo("more messages may be waiting for a retry; raise --limit, or use --state delayed")
    _show_messages("dead letter", queue.dead_letters)
    _show_omitted(queue.dead_letter_count - len(queue.dead_letters))
    shown = set()  # print each traceback once, because many messages fail in the same way
    for message in (*queue.dead_letters, *queue.retried_messages, *queue.taken_messages):
        text = next((one.traceback for one in reversed(message.failures) if one.traceback), "")
        if text and (stack := text.rstrip().rpartition("\n")[0]) not in shown:
            shown.add(stack)
            write_section(f"message {message.id} failed:", text)


def show_state(state: MessageState, listed: Iterable[MessageInfo], owner: str) -> None:
    messages = list(listed)
    columns = ("id", "attempts", "process" if state == "taken" else "due", "body", "reason")
    rows = [
        (
            message.id,
            message.attempts,
            who(message.claim) if message.claim else when(message.due),
            _summary(message),
            brief(message.reason),
        )
        for message in messages
    ]
    write_rows(*_with_groups(columns, rows, messages), f"the {owner} has no {state} messages")


def show_message(message: MessageInfo, *, shows_headers: bool) -> None:
    facts: dict[str, object] = {
        "id": message.id,
        "state": f"{message.state}, but {CANCELLED}" if message.is_cancelled else message.state,
        "attempts": message.attempts,
    }
    if message.group is not None:
        facts["group"] = display_name(encode_name(message.group))
    if _shares_slots(message):
        facts |= {"group limit": message.group_limit or "-", "slots in use": message.slot_count}
    if message.blocked_count:
        facts["behind it"] = message.blocked_count
    if message.postponements:
        facts["postponements"] = message.postponements
    if message.reason:
        facts["reason"] = brief(message.reason)
    if message.claim:
        facts["worker"] = f"{who(message.claim)}, which took it {_taken(message.claim)}"
    elif message.due:
        label = "next attempt" if message.state == "delayed" else "ready since"
        facts[label] = f"{message.due:%Y-%m-%d %H:%M:%S} UTC ({when(message.due)})"
    if message.expires:
        facts["expires"] = f"{message.expires:%Y-%m-%d %H:%M:%S} UTC ({when(message.expires)})"
    if message.max_attempts:
        facts["max attempts"] = message.max_attempts
    if message.headers:
        facts["headers"] = ", ".join(message.headers)
    if message.task_id:
        facts["task"] = f"{message.task_name} {message.task_id}"
    write_facts(facts)
    for name, value in message.headers.items() if shows_headers else ():
        write_section(f"header {name}:", value)
    if message.failures and (first := message.failures[0].attempt) > 1:
        write_section(f"the failures before attempt {first} are no longer stored")
    for failure in message.failures:
        time = f" {when(failure.time)}" if failure.time else ""
        process = f" on {failure.host}:{failure.pid}" if failure.host else ""
        title = f"attempt {failure.attempt} failed{time}{process}:"
        write_section(title, failure.traceback or failure.reason)
    if not message.is_cancelled:
        body = message.body.decode(errors="backslashreplace")
        write_section(f"body ({message.size_bytes} bytes):", body)


def _show_abandoned(queue: QueueInfo) -> None:
    if queue.abandoned_calls:
        echo()
    rows = [
        (f"{one.host}:{one.pid}", one.count, when(one.since), "yes" if one.is_stalled else "no")
        for one in queue.abandoned_calls
    ]
    write_rows(("process", "abandoned calls", "oldest began", "stalled"), rows)


def _show_groups(queue: QueueInfo) -> None:
    if queue.blocked_groups:
        echo()
    has_limits = any(one.group_limit for one in queue.blocked_groups)
    rows = [
        (
            display_name(encode_name(one.name)),
            one.blocked_count,
            _since(one.blocked_since),
            *((one.group_limit or "-", one.slot_count) if has_limits else ()),
            one.first_id,
            _first_state(one),
            brief(one.first_reason),
        )
        for one in queue.blocked_groups
    ]
    slots = ("limit", "slots in use", "longest in a slot") if has_limits else ("first message",)
    write_rows(("group", "blocked", "since", *slots, "state", "reason"), rows)
    if count := queue.unlisted_blocked_count:
        # Stuck groups come first, so some can be missing only if they fill the list.
        stuck = [one for one in queue.blocked_groups if one.is_stuck]
        is_cut = len(stuck) >= GROUPS_SHOWN
        others = "other groups, which can be stuck too" if is_cut else "other groups"
        echo(f"and {count} more blocked in {others}; Queue.groups() lists all groups")
    if queue.are_groups_sampled:
        echo("these groups are from a sample, so another one can be stuck, larger or older")


def _since(blocked_since: datetime | None) -> str:
    is_delayed = blocked_since is not None and blocked_since > datetime.now(UTC)
    return "not due yet" if is_delayed else when(blocked_since)


def _first_state(group: BlockedGroup) -> str:
    state: str = group.first_state or "unknown"
    if group.is_hung:
        state = "all slots hang" if group.group_limit else "its call hangs"
    elif state == "delayed":
        state = f"delayed, due {when(group.first_due)}"
    return f"stuck: {state}" if group.is_stuck else state


def _show_omitted(count: int) -> None:
    if count > 0:
        echo(f"and {count} more; use --limit to show them")


def _show_taken(messages: Sequence[MessageInfo]) -> None:
    if messages:
        echo()
    claims = [(one, one.claim) for one in messages if one.claim]
    rows = [
        (one.id, one.attempts, _summary(one), who(claim), _taken(claim)) for one, claim in claims
    ]
    columns = ("taken message", "attempts", "body", "process", "since")
    write_rows(*_with_groups(columns, rows, [one for one, _ in claims]))


def _taken(claim: ClaimInfo) -> str:
    return when(claim.since) + (" (probably hung)" if claim.is_hung else "")


def _show_messages(title: str, messages: Sequence[MessageInfo]) -> None:
    if messages:
        echo()
    rows = [
        (one.id, one.attempts, one.postponements, _summary(one), brief(one.reason))
        for one in messages
    ]
    columns = (title, "attempts", "postponed", "body", "reason")
    write_rows(*_with_groups(columns, rows, messages))


def _with_groups(
    columns: Sequence[str], rows: Sequence[Sequence[object]], messages: Sequence[MessageInfo]
) -> tuple[Sequence[str], Sequence[Sequence[object]]]:
    """Adds two columns after the ID if any of the messages has a group, and two more for limits."""
    if all(message.group is None for message in messages):
        return columns, rows
    added = ["group", "behind it"]
    if any(map(_shares_slots, messages)):
        added += "limit", "slots in use"
    return (columns[0], *added, *columns[1:]), [
        (row[0], *_group_cells(message)[: len(added)], *row[1:])
        for row, message in zip(rows, messages, strict=True)
    ]


def _shares_slots(message: MessageInfo) -> bool:
    return bool(message.group_limit) or message.slot_count > 1


def _group_cells(message: MessageInfo) -> tuple[object, ...]:
    if message.group is None:
        return "-", "-", "-", "-"
    name = display_name(encode_name(message.group))
    behind = "-" if message.state in ("blocked", "dead") else message.blocked_count
    return name, behind, message.group_limit or "-", message.slot_count


def _summary(message: MessageInfo) -> str:
    if message.is_cancelled:
        return f"({CANCELLED})"
    if message.task_id:  # never truncate the task ID, because `revoke` needs it
        return printable(f"{message.task_name[-CHARACTERS_SHOWN:]} {message.task_id}")
    text = display_name(message.body[:BODY_BYTES_MAX])
    if len(text) <= CHARACTERS_SHOWN:
        return text
    return f"{text[:CHARACTERS_SHOWN]}... (shortened from {message.size_bytes} bytes)"


def _counts(queue: QueueInfo) -> tuple[int, ...]:
    return (
        queue.ready_count,
        queue.blocked_count,
        queue.delayed_count,
        queue.taken_count,
        queue.dead_letter_count,
    )


def _state(queue: QueueInfo) -> str:
    return "paused" if queue.is_paused else "active"
