"""`metastore locks` and `metastore jobs` show what the processes of programs hold and run."""

import os
from collections.abc import Iterable, Sequence
from dataclasses import asdict
from datetime import UTC, datetime

import click

from metastore.cli.addresses import open_client
from metastore.cli.exit_codes import warn
from metastore.cli.terminal.printing import (
    TABLE,
    make_table,
    output_option,
    printable,
    table_text,
    write_document,
)
from metastore.client.errors import PermissionDenied
from metastore.client.jobs.listing import (
    JobInfo,
    LockInfo,
    Participant,
    RunInfo,
    read_jobs,
    read_locks,
)

WAITERS_SHOWN = 3  # in a table of jobs
ERROR_CHARACTERS_SHOWN = 120
_UNITS = ((86400, "d"), (3600, "h"), (60, "min"))


@click.command()
@click.argument("prefix", default="")
@output_option
@click.pass_context
def locks(ctx: click.Context, prefix: str, output: str) -> None:
    """Show the holders and the waiters of all locks, semaphores, elections and barriers, or of
    those whose name starts with PREFIX.

    \b
    metastore locks
    metastore locks invoice/ -o json

    The leader of an election is shown with the time at which it became a candidate.
    """
    with open_client(ctx) as client:
        try:
            found = read_locks(client, os.fsencode(prefix))
        except PermissionDenied as error:
            raise PermissionDenied(f"{error}; give a PREFIX that it may read") from None
    if output != TABLE:
        _write_fields(found, output)
        return
    rows = [
        (_name(lock.name), lock.kind, state, _who(one), _when(one.since), str(one.fencing_token))
        for lock in found
        for state, group in (("holds", lock.holders), ("waits", lock.waiters))
        for one in group
    ]
    _write_rows(("name", "kind", "state", "process", "since", "token"), rows, "no lock is held")


@click.command()
@click.argument("namespace", default="")
@output_option
@click.pass_context
def jobs(ctx: click.Context, namespace: str, output: str) -> None:
    """Show the jobs of every() and once(): the process that runs each, the processes that wait, and
    the last result.

    \b
    metastore jobs
    metastore jobs shop/ -o json

    The state is running, idle (between two runs), stopped (no process has the job) or done. The
    jobs of a namespace are shown while one of them has a process, or if NAMESPACE is given.
    """
    with open_client(ctx) as client:
        try:
            found = read_jobs(client, os.fsencode(namespace))
        except PermissionDenied as error:
            raise PermissionDenied(f"{error}; give a NAMESPACE that it may read") from None
    if output != TABLE:
        _write_fields(found, output)
        return
    columns = ("name", "schedule", "state", "process", "since", "waiting", "next", "last result")
    _write_rows(columns, [_job_row(job) for job in found], "there are no jobs")


def _job_row(job: JobInfo) -> tuple[str, ...]:
    leading_since = job.leader.since if job.leader else None
    since = job.current_run.started if job.current_run else leading_since
    waiting = [_who(one) for one in job.waiters[:WAITERS_SHOWN]]
    if len(job.waiters) > WAITERS_SHOWN:
        waiting.append(f"and {len(job.waiters) - WAITERS_SHOWN} more")
    return (
        _name(job.namespace + job.name),
        job.schedule,
        job.state,
        _who(job.leader) if job.leader else "-",
        _when(since),
        "\n".join(waiting) or "-",
        _when(job.next_tick, past="overdue"),
        _result(job.last_run) if job.last_run else "-",
    )


def _result(run: RunInfo) -> str:
    took = "" if run.duration_s is None else f", took {run.duration_s:g} s"
    text = f"{run.outcome} {_when(run.started)} on {run.host}:{run.pid}{took}"
    return f"{text}\n{printable(run.error[:ERROR_CHARACTERS_SHOWN])}" if run.error else text


def _who(one: Participant) -> str:
    return f"lease {one.lease:x}" if one.host is None else f"{one.host}:{one.pid}"


def _when(time: datetime | None, past: str = "ago") -> str:
    if time is None:
        return "-"
    seconds = (time - datetime.now(UTC)).total_seconds()
    size_s, unit = next((one for one in _UNITS if abs(seconds) >= 2 * one[0]), (1, "s"))
    amount = f"{abs(seconds) / size_s:.0f} {unit}"
    return f"in {amount}" if seconds > 0 else f"{amount} {past}"


def _write_rows(columns: Sequence[str], rows: Sequence[Sequence[str]], if_empty: str) -> None:
    if rows:
        click.echo(table_text(make_table(columns, rows, wraps=True)))
    else:
        warn(if_empty)


def _write_fields(found: Iterable[LockInfo | JobInfo], output: str) -> None:
    def to_field(name: str, value: object) -> object:
        if isinstance(value, datetime):
            return value.isoformat(timespec="milliseconds")
        return f"{value:x}" if name == "lease" else value

    def to_fields(pairs: list[tuple[str, object]]) -> dict[str, object]:
        return {name: to_field(name, value) for name, value in pairs}

    write_document([asdict(one, dict_factory=to_fields) for one in found], output)


def _name(name: bytes) -> str:
    return printable(name.decode(errors="backslashreplace"))
