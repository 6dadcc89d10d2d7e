"""`metastore import` copies the keys and leases of a running etcd.

The etcd protocol code of the gateway is imported only when the command runs. This code needs the
extra [etcd].
"""

import tempfile
from pathlib import Path
from typing import Any

import click

from metastore.cli.addresses import open_client
from metastore.cli.etcd.gateway import check_installed
from metastore.cli.terminal.interrupts import interrupted_by_sigterm
from metastore.cli.terminal.progress import progress_bar
from metastore.client.errors import InvalidRequest

_FILE = click.Path(exists=True, dir_okay=False, path_type=Path)


@click.command()
@click.argument("endpoint")
@click.option("--prefix", default="", metavar="PREFIX", help="Copy only keys with this prefix.")
@click.option(
    "--force",
    "is_forced",
    is_flag=True,
    help="Import into a cluster that already has keys there. Keys with the same name "
    "are replaced, and no key is deleted.",
)
@click.option(
    "--dry-run",
    "is_rehearsal",
    is_flag=True,
    help="Read everything and print what would be stored.",
)
@click.option(
    "--cacert",
    type=_FILE,
    help="Certificates of the authorities that signed the certificate of etcd (PEM).",
)
@click.option("--cert", type=_FILE, help="Client certificate for etcd (PEM).")
@click.option("--key", type=_FILE, help="Private key of the client certificate (PEM).")
@click.option(
    "--user",
    default="",
    metavar="NAME[:PASSWORD]",
    help="User of etcd. The command asks for a missing password.",
)
@click.option(
    "--password",
    envvar="METASTORE_IMPORT_PASSWORD",
    metavar="PASSWORD",
    help="Password of the user. [env METASTORE_IMPORT_PASSWORD]",
)
@click.option(
    "--patience",
    "patience_s",
    type=click.FloatRange(min=0),
    default=60.0,
    show_default=True,
    metavar="SECONDS",
    help="Give up if nothing could be stored for this time.",
)
@click.pass_context
def import_etcd(ctx: click.Context, /, endpoint: str, **options: Any) -> None:
    """Copy all keys of the etcd at ENDPOINT (HOST:PORT, http://… or https://…), as of one revision.

    \b
    metastore import 10.0.0.9:2379 --dry-run
    metastore import https://10.0.0.9:2379 --cacert ca.pem --user root

    The keys are written in the order of their last change in etcd, with new revisions. Leases keep
    their ids and times to live. The command only reads from etcd. To keep revisions and history,
    restore a snapshot of etcd instead.
    """
    check_installed()
    with interrupted_by_sigterm():
        try:
            report = _import(ctx, endpoint, options)
        except OSError as error:
            raise InvalidRequest(
                f"{error.filename or endpoint}: {error.strerror or error}"
            ) from None
    _print_report(report, endpoint, is_rehearsal=options["is_rehearsal"])


def _import(ctx: click.Context, endpoint: str, options: dict[str, Any]) -> Any:
    """Runs the import and returns its report."""
    from metastore.etcd.importing.run import Import, Wanted
    from metastore.etcd.importing.source import Source, SourceOptions
    from metastore.etcd.importing.target import Target

    user, password = _user(options["user"], options["password"])
    source_options = SourceOptions(
        endpoint,
        ca_file=options["cacert"],
        cert_file=options["cert"],
        key_file=options["key"],
        user=user,
        password=password,
        timeout_s=max(ctx.obj["timeout_s"], 10.0),
    )
    wanted = Wanted(options["prefix"].encode(), options["is_forced"], options["is_rehearsal"])
    with open_client(ctx) as client, Source(source_options) as source, progress_bar() as show:
        target = Target(client, patience_s=options["patience_s"])
        job = Import(source, target, wanted, show)
        try:
            return job.run(Path(tempfile.gettempdir()))
        except BaseException:
            if job.stored_count:
                click.echo(
                    f"metastore: {job.stored_count} of {job.keys_count} keys are stored; the same "
                    "import with --force does it all again",
                    err=True,
                )
            raise


def _user(text: str, password: str | None) -> tuple[str, str]:
    name, separator, given_password = text.partition(":")
    if not name:
        return "", ""
    if separator:
        return name, given_password
    if password is None:
        password = click.prompt(f"Password of {name}", hide_input=True, err=True)
    return name, password


def _print_report(report: Any, endpoint: str, *, is_rehearsal: bool) -> None:
    done = "would be stored" if is_rehearsal else "stored"
    click.echo(
        f"{report.keys_count} keys ({report.size_bytes} bytes) and {report.leases_count} leases of "
        f"{endpoint} {done}, as of its revision {report.revision}"
    )
    for old, new in report.renumbered:
        click.echo(f"lease {old:x} is {new:x} here: another one has its id")
    if report.left_out_count:
        click.echo(f"{report.left_out_count} keys were left out: their lease ended meanwhile")
    if report.lost_leases_count:
        click.echo(f"{report.lost_leases_count} leases ended here before all was stored")
    if report.newest_revision != report.revision:
        click.echo(
            f"etcd accepted writes meanwhile: it is at revision {report.newest_revision} now, "
            "and the later writes were not copied"
        )
