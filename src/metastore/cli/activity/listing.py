"""Looks up a job or queue by name, and prints times, rows and findings."""

import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import is_dataclass
from datetime import UTC, datetime
from typing import Any

import click

from metastore.activity.findings import ActivityFinding, Subject, with_command
from metastore.activity.job_listing import JobInfo
from metastore.activity.messages import MessageInfo, shown_fields
from metastore.activity.names import shown_name
from metastore.activity.participants import Participant
from metastore.activity.queue_listing import QueueInfo
from metastore.activity.survey import Activity
from metastore.activity.workers import ClaimInfo
from metastore.base.user_text import printable
from metastore.cli.addresses import command_for_same_store
from metastore.cli.exit_codes import ExitCode, warn
from metastore.cli.streams import echo, echo_table
from metastore.cli.terminal.json_lines import encode_field
from metastore.cli.terminal.printing import make_table, table_text
from metastore.client import ops
from metastore.client.activity.reading import Requests, read_activity
from metastore.client.errors import PermissionDenied
from metastore.client.process.coroutine_runner import run
from metastore.client.results import AlarmList, decode_only
from metastore.transport.protocol.operations import Alarm

REASON_CHARACTERS_SHOWN = 120
_UNITS = ((86400, "d"), (3600, "h"), (60, "min"))


def list_all(requests: Requests, namespace: str, subject: Subject) -> Activity:
    """Reads the jobs or the queues, and reports any that were left out, and a full store."""
    try:
        activity = run(read_activity(requests, os.fsencode(namespace), [subject]))
    except PermissionDenied as error:
        raise PermissionDenied(
            f"{error}; use --namespace to select a namespace that you can read"
        ) from None
    for omission in activity.omissions:
        warn(omission)
    with suppress(PermissionDenied):
        alarms = decode_only(run(requests.perform([ops.alarms()])), AlarmList).alarms
        if Alarm.NOSPACE in alarms:
            doctor = f"{command_for_same_store(click.get_current_context())} doctor"
            warn(f"the store is full, and refuses new work; `{doctor}` shows what fills it")
    return activity


def find_all[T](namespace: str, name: str, read: Callable[[bytes, bytes], T | None]) -> Iterator[T]:
    """Yields each result of `read(namespace, name)`, beginning with the shortest namespace.

    Listings concatenate the two, so the namespace can end at any position in `name`. Raises
    PermissionDenied if none of these namespaces is readable.
    """
    if not name:
        raise click.UsageError("NAME must not be empty")
    start = len(os.fsencode(namespace))
    whole = os.fsencode(namespace + name)
    refusals = []
    for end in range(start, len(whole)):
        try:
            if (found := read(whole[:end], whole[end:])) is not None:
                yield found
        except PermissionDenied as error:
            refusals.append(error)
    if len(refusals) == len(whole) - start:
        raise refusals[0]


def report_findings(ctx: click.Context, findings: Sequence[ActivityFinding]) -> None:
    """Prints the findings to standard error, and exits with their exit code."""
    for finding in findings:
        warn(printable(str(with_command(finding, command_for_same_store(ctx)))))
    ctx.exit(ExitCode.FAILED if findings else ExitCode.OK)


def write_rows(
    columns: Sequence[str], rows: Sequence[Sequence[object]], if_empty: str = ""
) -> None:
    if rows:
        echo_table(table_text(make_table(columns, rows, wraps=True)))
    elif if_empty:
        warn(if_empty)


def write_facts(facts: dict[str, object]) -> None:
    width = max(map(len, facts))
    for name, value in facts.items():
        echo(f"{name:<{width}}  {printable(str(value))}")


def write_section(title: str, text: str = "") -> None:
    """Prints a heading, followed by text that an application has stored."""
    echo(f"\n{printable(title)}")
    for line in text.splitlines():
        echo(f"    {printable(line)}")


def to_json(value: Any, name: str = "") -> Any:
    """Returns a record, or its field with this name, in a form that `write_document` takes."""
    if is_dataclass(value):
        record = {field: to_json(one, field) for field, one in shown_fields(value).items()}
        if isinstance(value, MessageInfo) and not value.is_truncated:
            record |= encode_field("body", record.pop("body"))
        return record
    if isinstance(value, str):  # escape lone surrogates, which many JSON parsers reject
        is_name = name in ("namespace", "name")
        return shown_name(value) if is_name else value.encode(errors="backslashreplace").decode()
    if isinstance(value, list | tuple):
        return list(map(to_json, value))
    if isinstance(value, datetime):
        return value.isoformat(timespec="milliseconds")
    return f"{value:x}" if name == "lease" else value


def who(one: Participant | ClaimInfo) -> str:
    return f"lease {one.lease:x}" if one.host is None else f"{one.host}:{one.pid}"


def when(time: datetime | None, past: str = "ago") -> str:
    if time is None:
        return "-"
    seconds = (time - datetime.now(UTC)).total_seconds()
    size_s, unit = next((one for one in _UNITS if abs(seconds) >= 2 * one[0]), (1, "s"))
    amount = f"{abs(seconds) / size_s:.0f} {unit}"
    return f"in {amount}" if seconds > 0 else f"{amount} {past}"


def brief(reason: str) -> str:
    """Returns the start of an error or a failure reason, for a cell of a table."""
    line = reason.partition("\n")[0]
    return line if len(line) <= REASON_CHARACTERS_SHOWN else f"{line[:REASON_CHARACTERS_SHOWN]}..."


def name_of(listed: JobInfo | QueueInfo) -> str:
    return printable(shown_name(listed.namespace + listed.name))


def display_name(name: bytes) -> str:
    return printable(name.decode(errors="backslashreplace"))
