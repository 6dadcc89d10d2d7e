"""The command `metastore doctor`."""

import os
from collections import Counter
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import click

from metastore.activity.findings import ActivityFinding, stuck_group_note, with_command
from metastore.activity.space import largest_uses
from metastore.base.user_text import printable
from metastore.cli.addresses import command_for_same_store, open_client
from metastore.cli.cluster.status import EXIT_CODES, judge_cluster, reply_timeout_s, view_cluster
from metastore.cli.doctor.before_start import check_start
from metastore.cli.doctor.data_directory import check_backups, check_directory
from metastore.cli.options import (
    TrustedPath,
    UnlistedOption,
    warn_of_unused_globals,
    with_secret_file,
)
from metastore.cli.streams import echo
from metastore.cli.terminal.printing import TABLE, output_option, write_document
from metastore.client.activity.reading import RequestReader
from metastore.client.client import Client
from metastore.client.cluster.certificates import certificate_expiries
from metastore.client.errors import OperationalError
from metastore.client.process.coroutine_runner import run
from metastore.health import rules
from metastore.health.findings import ERROR, NOTE, WARNING, Finding, Severity
from metastore.health.verdict import Verdict
from metastore.node.settings.sources import given_flags, options
from metastore.transport.protocol.detailed_status import StoreStatus, without_errors

HOUR_S = 3600


@click.command(params=options(UnlistedOption))
@click.argument("directory", metavar="[DATA_DIR]", required=False, type=TrustedPath(readable=False))
@click.option(
    "--backups",
    type=TrustedPath(exists=True, file_okay=False, path_type=Path),
    metavar="DIR",
    help="Also verify the newest backup in this folder, and check its age.",
)
@click.option(
    "--backup-age",
    "backup_hours",
    type=click.FloatRange(min=0, min_open=True),
    default=25.0,
    show_default=True,
    metavar="HOURS",
    help="Maximum age of the newest backup.",
)
@output_option
@click.pass_context
def doctor(
    ctx: click.Context,
    /,
    directory: str | None,
    backups: Path | None,
    backup_hours: float,
    output: str,
    **flags: Any,
) -> None:
    """Diagnose problems, and suggest fixes.

    This checks a running cluster with its jobs, queues and locks, a node's settings before it
    starts, or a stopped node's data directory.

    \b
    metastore doctor                            # the running cluster
    metastore doctor --config node.toml         # the settings of a node
    metastore doctor /var/lib/metastore         # a data directory
    metastore doctor --backups /srv/backups     # the cluster and its backups

    If you pass any option of `metastore serve`, the command checks those settings, along with the
    ports, addresses, keys, certificate, disk and resource limits of this machine. Run it as the
    user that runs the node.

    Exit codes: 0 no problems; 1 something needs attention; 3 no client can write, the node cannot
    start, or the data is damaged.
    """
    if given_flags(flags):
        if directory is not None:
            ctx.fail("specify either DATA_DIR or the options of `metastore serve`, not both")
        warn_of_unused_globals(ctx, "doctor OPTIONS_OF_SERVE", ["--secret-file"])
        flags = with_secret_file(ctx, flags)
        subject, found = "the settings of the node", [*check_start(flags, os.environ)]
    elif directory is not None:
        warn_of_unused_globals(ctx, "doctor DATA_DIR")
        subject, found = directory, [*check_directory(Path(directory))]
    else:
        subject, found = _check_cluster(ctx)
    if backups is not None:
        found += check_backups(backups, backup_hours * HOUR_S)
    verdict = Verdict.of(found)
    if output == TABLE:
        echo("\n".join(_lines(verdict.findings, subject)))
    else:
        rows = [finding.as_dict() for finding in verdict.findings]
        write_document({"checked": subject, "findings": rows}, output)
    ctx.exit(EXIT_CODES[verdict.health])


def _check_cluster(ctx: click.Context) -> tuple[str, list[Finding]]:
    """Returns what was checked, and the findings of `metastore status`. Also reads the certificates
    of gateways that run without a node, because no status contains them."""
    view = view_cluster(ctx)
    statuses = view.statuses()
    running = without_errors(statuses)
    for status in running.values():
        if "etcd_cert_file" not in status.process.certificates:
            urls = status.own_member().client_urls.split(",")
            for url, end in certificate_expiries(urls, reply_timeout_s(ctx)).items():
                status.process.certificates[url] = end.timestamp()
    verdict = judge_cluster(ctx, statuses, view.time) if statuses else view.verdict
    findings = list(verdict.findings)
    for finding in verdict.findings:
        if finding.rule == rules.store_full.__name__:
            findings += _check_space(ctx, view.endpoint, running[finding.nodes[0]].store)
    # A full store refuses writes, but still serves reads.
    if all(one.rule == rules.store_full.__name__ for one in findings if one.severity is ERROR):
        findings += _check_activity(ctx, view.endpoint)
    count = len(view.addresses)
    return f"the cluster with {count} member{'s' if count != 1 else ''}", findings


def _check_space(ctx: click.Context, endpoint: str | None, store: StoreStatus) -> list[Finding]:
    try:
        with open_client(ctx, Client, endpoint=endpoint) as client:
            reader = RequestReader(client._make_backend())
            uses, is_partial = run(largest_uses(reader, store, command_for_same_store(ctx)))
    except OperationalError as error:
        return [Finding(NOTE, f"cannot find out what uses the space: {error}", rule="space")]
    notes = [("there are too many prefixes to measure all of them", "")] if is_partial else []
    notes += ((use.text, use.advice) for use in uses)
    return [Finding(NOTE, printable(text), printable(how), rule="space") for text, how in notes]


def _check_activity(ctx: click.Context, endpoint: str | None) -> list[Finding]:
    """Returns the findings of `metastore jobs`, `queues` and `locks`."""
    try:
        with open_client(ctx, Client, endpoint=endpoint) as client:
            activity = client.activity()
    except OperationalError as error:
        return [
            Finding(NOTE, f"the jobs, queues and locks were not checked: {error}", rule="activity")
        ]

    def shown(severity: Severity, one: ActivityFinding, rule: str) -> Finding:
        advice = with_command(one, command_for_same_store(ctx)).advice
        return Finding(severity, printable(one.text), printable(advice), rule=rule)

    findings = [shown(WARNING, one, one.rule) for one in activity.findings]
    stuck = (stuck_group_note(queue, datetime.now(UTC)) for queue in activity.queues)
    findings += (shown(NOTE, one, "stuck_group") for one in stuck if one)
    return findings + [Finding(NOTE, text, rule="activity") for text in activity.omissions]


def _lines(findings: Sequence[Finding], subject: str) -> Iterator[str]:
    """Yields two lines for each finding, and a last line with their number."""
    for finding in findings:
        yield f"{finding.severity.value:<8} {finding.text}"
        if finding.advice:
            yield f"{'':8} {finding.advice}"
    counts = Counter(finding.severity.value for finding in findings)
    parts = [f"{count} {name}{'s' if count > 1 else ''}" for name, count in counts.items()]
    yield f"{subject}: {', '.join(parts) or 'no problems found'}"
