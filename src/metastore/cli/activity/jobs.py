"""The command `metastore jobs`."""

from collections.abc import Sequence
from datetime import UTC, datetime

import click

from metastore.activity.findings import judge_job
from metastore.activity.job_listing import FOLDER_OF, JobInfo, JobKind, RunInfo
from metastore.activity.names import shown_name
from metastore.activity.participants import Participant
from metastore.cli.activity.listing import (
    brief,
    find_all,
    list_all,
    name_of,
    report_findings,
    to_json,
    when,
    who,
    write_facts,
    write_rows,
    write_section,
)
from metastore.cli.addresses import open_client
from metastore.cli.exit_codes import fail, warn
from metastore.cli.streams import echo
from metastore.cli.terminal.printing import TABLE, output_option, write_document
from metastore.client.activity.job_control import Job
from metastore.client.client import Client

WAITERS_SHOWN = 3  # the table of all jobs lists at most this many waiters per job
DONE_SHOWN = 20
# For each flag: the action, and what the command then prints about the job
ACTIONS = {
    "run_now": (Job.run_now, "will run now"),
    "pause": (Job.pause, "is paused"),
    "resume": (Job.resume, "follows its schedule"),
    "remove": (Job.remove, "is removed"),
}


@click.command()
@click.argument("name", required=False)
@click.option(
    "--namespace",
    metavar="PREFIX",
    default="",
    help="Search only this namespace, such as shop/, and the namespaces nested in it.",
)
@click.option("--run-now", is_flag=True, help="Request one run of NAME, even if it is paused.")
@click.option(
    "--pause",
    is_flag=True,
    help="Skip the ticks of NAME until it is resumed. A run in progress continues.",
)
@click.option("--resume", is_flag=True, help="Resume the paused job NAME.")
@click.option(
    "--remove",
    is_flag=True,
    help="Delete NAME, which must not be registered in any process. A once() job can then run "
    "again.",
)
@click.option(
    "--kind",
    type=click.Choice(list(FOLDER_OF)),
    help="The kind of job. Needed only if NAME is both an every() job and a once() job.",
)
@output_option
@click.pass_context
def jobs(
    ctx: click.Context,
    /,
    name: str | None,
    namespace: str,
    kind: JobKind | None,
    output: str,
    **flags: bool,
) -> None:
    """List the every() and once() jobs, and report any problems.

    With NAME, show that job's recent runs and tracebacks, or control the job.

    \b
    metastore jobs
    metastore jobs send_reports
    metastore jobs send_reports --run-now
    metastore jobs --namespace shop/ -o json

    A job is running, idle (between runs), paused, stopped (not registered in any process) or done.

    Exit codes: 0 no problems, or the action was recorded; 1 a job is failing, hanging, overdue,
    waiting for its clock or stopped, or there is no job NAME.
    """
    actions = [action for action, is_given in flags.items() if is_given]
    if len(actions) > 1:
        ctx.fail("--run-now, --pause, --resume and --remove are mutually exclusive")
    if name is None and (actions or kind):
        ctx.fail("specify the NAME of a job")
    with open_client(ctx, Client) as client:
        if name is None:
            _show_all(ctx, client, namespace, output)
            return

        def handle(prefix: str | bytes, rest: str | bytes) -> Job:
            return (client.namespace(prefix) if prefix else client).job(rest, kind=kind)

        job = next(find_all(namespace, name, lambda *parts: handle(*parts).info()), None)
        if job is None:
            fail(f"there is no job {namespace + name!r}; `metastore jobs` lists the jobs")
        if actions:
            _act(handle(job.namespace, job.name), job, actions[0], output)
            return
    findings = judge_job(job, datetime.now(UTC))
    if output == TABLE:
        _show_one(job)
    else:
        write_document(to_json(job) | {"findings": to_json(findings)}, output)
    report_findings(ctx, findings)


def _act(handle: Job, job: JobInfo, action: str, output: str) -> None:
    function, result = ACTIONS[action]
    function(handle)
    name = name_of(job)
    if action == "run_now" and job.leader is None:
        result = "will run when a process registers it"
    elif action == "run_now" and job.current_run is not None:
        result = "will run after its current run"
    if output == TABLE:
        echo(f"the job {name} {result}")
    else:
        names = {"namespace": shown_name(job.namespace), "name": shown_name(job.name)}
        write_document(names | {"action": action}, output)


def _show_all(ctx: click.Context, client: Client, namespace: str, output: str) -> None:
    activity = list_all(client._make_backend(), namespace, "job")
    if output == TABLE:
        done = [job for job in activity.jobs if job.state == "done"]
        done.sort(key=lambda job: job.last_run.started.timestamp() if job.last_run else 0)
        hidden = set(done[:-DONE_SHOWN])
        rows = [_row(job) for job in activity.jobs if job not in hidden]
        columns = (
            "name",
            "schedule",
            "state",
            "process",
            "since",
            "waiting",
            "next",
            "last result",
        )
        write_rows(columns, rows, "no jobs found" if activity.omissions else "there are no jobs")
        if hidden:
            warn(f"{len(hidden)} older finished jobs are not shown; use -o json to list them")
    else:
        document = to_json(activity)
        del document["queues"]
        write_document(document, output)
    report_findings(ctx, activity.findings)


def _row(job: JobInfo) -> tuple[str, ...]:
    waiting = [who(one) for one in job.waiters[:WAITERS_SHOWN]]
    if len(job.waiters) > WAITERS_SHOWN:
        waiting.append(f"and {len(job.waiters) - WAITERS_SHOWN} more")
    leading_since = job.leader.since if job.leader else None
    return (
        name_of(job),
        job.schedule,
        _state(job),
        who(job.leader) if job.leader else "-",
        when(job.current_run.started if job.current_run else leading_since),
        "\n".join(waiting) or "-",
        _next(job),
        _result(job.last_run) if job.last_run else "-",
    )


def _show_one(job: JobInfo) -> None:
    write_facts(
        {
            "name": name_of(job),
            "function": job.function or "-",
            "schedule": job.schedule,
            "state": _state(job),
            "process": _processes([job.leader] if job.leader else []),
            "waiting": _processes(job.waiters),
            **({"still running": _abandoned(job)} if job.abandoned_runs else {}),
            "next": _next(job),
            "runs": f"{job.runs_count}, of which {job.failures_count} failed",
        }
    )
    # `runs` lacks the current run, an interrupted run that no process has stored, and `once`.
    newest = [run for run in (job.current_run, job.last_run) if run]
    runs = newest + [run for run in job.runs if all(run.number != one.number for one in newest)]
    if runs:
        echo()
    columns = ("run", "started (UTC)", "attempt", "process", "took", "result", "error")
    write_rows(columns, list(map(_run_row, runs)))
    earlier = ""
    for run in job.failures:
        text = run.traceback or run.error
        title = f"run {run.number} failed {when(run.started)} on {run.host}:{run.pid}"
        if text == earlier:
            write_section(f"{title}, with the same error")
        else:
            write_section(f"{title}:", text)
        earlier = text


def _run_row(run: RunInfo) -> tuple[object, ...]:
    return (
        run.number,
        f"{run.started:%Y-%m-%d %H:%M:%S}",
        run.attempt,
        f"{run.host}:{run.pid}",
        "-" if run.duration_s is None else f"{run.duration_s:g} s",
        run.outcome,
        brief(run.error),
    )


def _state(job: JobInfo) -> str:
    state = "running, paused" if job.is_paused and job.state == "running" else job.state
    return f"{state}, {len(job.abandoned_runs)} abandoned" if job.abandoned_runs else state


def _abandoned(job: JobInfo) -> str:
    return ", ".join(f"run {run.number} on {run.host}:{run.pid}" for run in job.abandoned_runs)


def _next(job: JobInfo) -> str:
    return "requested" if job.is_requested else when(job.next_tick, past="overdue")


def _processes(processes: Sequence[Participant]) -> str:
    return ", ".join(map(who, processes)) or "-"


def _result(run: RunInfo) -> str:
    took = "" if run.duration_s is None else f", took {run.duration_s:g} s"
    started = ", started" if run.duration_s is None else ""  # no record shows its end
    text = f"{run.outcome}{started} {when(run.started)} on {run.host}:{run.pid}{took}"
    return f"{text}\n{brief(run.error)}" if run.error else text
