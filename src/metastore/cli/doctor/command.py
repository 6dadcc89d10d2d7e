"""The command `metastore doctor`."""

import os
from collections import Counter
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from pathlib import Path

import click

from metastore.cli.cluster.status import EXIT_CODES, limit_s, view_cluster
from metastore.cli.serve import settings
from metastore.cli.terminal.forwarding import ForwardingCommand, forwarded_argument
from metastore.cli.terminal.printing import TABLE, output_option, write_document
from metastore.client.cluster.certificates import served_ends
from metastore.health.findings import WARNING, Finding, duration
from metastore.health.verdict import Verdict, judge


def check_settings(arguments: Sequence[str]) -> Iterator[Finding]:
    """Checks the settings of a node, which are given as for `metastore serve`."""
    from metastore.cli.doctor.before_start import check_start

    return check_start(arguments, os.environ)


def check_data_directory(path: Path) -> Iterator[Finding]:
    from metastore.cli.doctor.data_directory import check_directory

    return check_directory(path)


def check_backups(folder: Path, age_s_max: float) -> Iterator[Finding]:
    """Yields a finding if the newest backup in the folder is too old, or if there is none."""
    from metastore.cli.doctor.backup_folder import newest_backup_or_none

    try:
        newest = newest_backup_or_none(folder)
    except OSError as error:
        text = f"the folder {folder} cannot be read: {error.strerror}"
        yield Finding(WARNING, text, "run the command as a user who may read it")
        return
    if newest is None:
        text, advice = f"there is no backup in {folder}", "make one with `metastore backup FILE`"
        yield Finding(WARNING, text, advice)
        return
    age_s = (datetime.now(UTC) - newest.time).total_seconds()
    if age_s > age_s_max:
        text = f"the newest backup, {newest.path}, is {duration(age_s)} old"
        advice = "run `metastore backup FILE`, and check the job that makes the backups"
        yield Finding(WARNING, text, advice)


HOUR_S = 3600


@click.command(
    cls=ForwardingCommand, flags=settings, context_settings={"ignore_unknown_options": True}
)
@forwarded_argument("[DATA_DIR | SETTINGS...]")
@click.option(
    "--backups",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    metavar="DIR",
    help="Also check the age of the newest backup in this folder.",
)
@click.option(
    "--backup-age",
    "backup_hours",
    type=click.FloatRange(min=0, min_open=True),
    default=25.0,
    show_default=True,
    metavar="HOURS",
    help="The maximum age of the newest backup.",
)
@output_option
@click.pass_context
def doctor(
    ctx: click.Context,
    arguments: tuple[str, ...],
    backups: Path | None,
    backup_hours: float,
    output: str,
) -> None:
    """Find problems, and show what to do: in a running cluster, in the settings of a node before
    its start, or in the data directory of a stopped node.

    \b
    metastore doctor                            # the running cluster
    metastore doctor --config node.toml         # the settings of a node
    metastore doctor /var/lib/metastore         # a data directory
    metastore doctor --backups /srv/backups     # the cluster and its backups

    SETTINGS are the options of `metastore serve`. The command also checks the ports, the addresses,
    the keys, the certificate, the disk and the limits of this machine. Run it as the user that runs
    the node.

    Exit codes: 0 there is nothing to do; 1 something needs attention; 3 no client can write, the
    node cannot start, or the data are damaged.
    """
    if not arguments:
        subject, found = _check_cluster(ctx)
    elif len(arguments) == 1 and not arguments[0].startswith("-"):
        subject = arguments[0]
        found = [*check_data_directory(Path(subject))]
    else:
        subject, found = "the settings of the node", [*check_settings(arguments)]
    if backups is not None:
        found += check_backups(backups, backup_hours * HOUR_S)
    verdict = Verdict.of(found)
    if output == TABLE:
        click.echo("\n".join(_lines(verdict.findings, subject)))
    else:
        rows = [finding.as_dict() for finding in verdict.findings]
        write_document({"checked": subject, "findings": rows}, output)
    ctx.exit(EXIT_CODES[verdict.health])


def _check_cluster(ctx: click.Context) -> tuple[str, list[Finding]]:
    """Returns what was checked, and the findings of `metastore status`. Also reads the certificates
    of gateways that run without a node, because no status contains them."""
    view = view_cluster(ctx)
    for node_id, status in view.answers.items():
        ends = status.setdefault("process", {}).setdefault("certificates", {})
        for member in status.get("members", ()):
            if member["node_id"] == node_id and "etcd_cert_file" not in ends:
                served = served_ends(member["client_urls"].split(","), limit_s(ctx))
                ends |= {url: end.timestamp() for url, end in served.items()}
    verdict = judge(view.answers, view.time) if view.answers else view.verdict
    count = len(view.addresses)
    return f"the cluster with {count} member{'s' if count != 1 else ''}", list(verdict.findings)


def _lines(findings: Sequence[Finding], subject: str) -> Iterator[str]:
    """Yields two lines for each finding, and a last line with their number."""
    for finding in findings:
        yield f"{finding.severity.value:<8} {finding.text}"
        if finding.advice:
            yield f"{'':8} {finding.advice}"
    counts = Counter(finding.severity.value for finding in findings)
    parts = [f"{count} {name}{'s' if count > 1 else ''}" for name, count in counts.items()]
    yield f"{subject}: {', '.join(parts) or 'no problems found'}"
