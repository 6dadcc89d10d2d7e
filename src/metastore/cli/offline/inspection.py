"""`metastore inspect` reads a data directory or a backup, and never writes."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click

from metastore.cli.exit_codes import ExitCode, fail
from metastore.cli.folder import refuse_folder
from metastore.cli.options import global_options
from metastore.cli.privileges import as_owner_of_folder
from metastore.cli.streams import echo
from metastore.cli.terminal.outputs import InputPath
from metastore.cli.terminal.printing import (
    TABLE,
    number_option,
    output_option,
    progress_bar,
    write_item,
)
from metastore.node.settings.schema import parse_cluster_id
from metastore.offline.directory import DATA_ERRORS, OPEN_ERRORS, error_message, is_damage
from metastore.offline.inspection import Selection, abbreviated, inspect_directory, literal
from metastore.offline.verify import Integrity, verify_directory, verify_file


@click.command(
    epilog="Exit codes: 0 shown or ok (possibly with warnings); 1 damaged; 3 a file could not "
    "be read, there was no space for temporary files, a node is using the directory, its engine "
    "is not installed, or a later release wrote the data."
)
@click.argument("path", metavar="DATA_DIR|FILE", type=InputPath(dir_okay=True))
@number_option("--from", "first", metavar="INDEX", help="Show log entries starting at this index.")
@number_option("--to", "last", metavar="INDEX", help="Show log entries up to this index.")
@click.option("--keys", is_flag=True, help="Show all current keys as well.")
@click.option("--verify", is_flag=True, help="Verify all data instead of showing it.")
@click.option("--cluster-id", metavar="NAME", help="The cluster ID that --verify expects.")
@click.option("--node-id", type=int, metavar="ID", help="The node ID that --verify expects.")
@output_option
@click.pass_context
def inspect(
    ctx: click.Context,
    path: Path,
    first: int,
    last: int,
    keys: bool,
    verify: bool,
    cluster_id: str | None,
    node_id: int | None,
    output: str,
) -> None:
    """Show the contents of a stopped node's data directory: identity, votes, snapshots, log
    entries, leases and sessions.

    \b
    metastore inspect /var/lib/metastore --from 1200 --keys
    metastore inspect --verify /var/lib/metastore
    metastore inspect --verify monday.backup

    Long keys and values are abbreviated, except with `-o json`. The values of a message's headers
    are never shown.

    With --verify, the command checks the log, the snapshots and the state. For each part, it
    reports the first damage that it finds, by file and byte offset or by index. It never writes or
    repairs anything. A backup FILE is always verified.
    """
    refuse_folder(ctx, path)
    if (folder := global_options(ctx).folder) is not None and path.is_relative_to(folder):
        place = ctx.with_resource(as_owner_of_folder(folder))  # until the command ends
        path = place.path(path)
    if verify or path.is_file():
        if first or last or keys:
            ctx.fail("--from, --to and --keys work only on a data directory, and without --verify")
        _verify(path, cluster_id, node_id, output)
    else:
        if cluster_id is not None or node_id is not None:
            ctx.fail("--cluster-id and --node-id require --verify")
        formatter = abbreviated if output == TABLE else literal
        _show(path, Selection(first, last, keys, formatter), output)


def _show(data_dir: Path, selection: Selection, output: str) -> None:
    try:
        with progress_bar() as show:
            for kind, fields in inspect_directory(data_dir, selection, show):
                if output != TABLE:
                    write_item({"kind": kind, **fields}, output)
                    continue
                for line in lines_of(kind, fields):
                    echo(line)
    except BrokenPipeError:
        raise
    except (*OPEN_ERRORS, *DATA_ERRORS) as error:
        fail(error_message(error), ExitCode.FAILED if is_damage(error) else ExitCode.UNAVAILABLE)


def lines_of(kind: str, fields: dict[str, Any]) -> Iterator[str]:
    """Yields the lines of text for one item."""
    if kind == "entry":
        state = "" if fields["is_committed"] else ", not known to be committed"
        description = f"{fields['type']}, {fields['bytes']} bytes{state}"
        yield f"entry {fields['index']} of term {fields['term']}: {description}"
        for request in fields["requests"]:
            yield "    " + "; ".join(request)
    elif kind == "key":
        revisions = f"created {fields['create_revision']}, changed {fields['mod_revision']}"
        lease = f", lease {fields['lease']}" if "lease" in fields else ""
        version = f"version {fields['version']}"
        yield f"key {fields['key']} = {fields['value']} ({revisions}, {version}{lease})"
    else:
        words = (f"{name} {_value(value)}" for name, value in fields.items())
        yield f"{kind.replace('_', ' ')}: " + ", ".join(words)


def _value(value: Any) -> str:
    return f"[{', '.join(map(str, value))}]" if isinstance(value, list | tuple) else str(value)


def _verify(path: Path, cluster_id: str | None, node_id: int | None, output: str) -> None:
    expected_id = None if cluster_id is None else parse_cluster_id(cluster_id)
    found = {Integrity.OK}
    try:
        with progress_bar() as show:
            if path.is_dir():
                findings = verify_directory(path, show, cluster_id=expected_id, node_id=node_id)
            else:
                findings = verify_file(path, show)
            for verdict, part, message in findings:
                found.add(verdict)
                if output == TABLE:
                    echo(f"{verdict.value:10} {part}: {message}")
                else:
                    fields = {"verdict": verdict.value, "part": part, "message": message}
                    write_item(fields, output)
    except BrokenPipeError:
        raise
    except (*OPEN_ERRORS, OSError) as error:
        fail(f"not verified: {error_message(error)}", ExitCode.UNAVAILABLE)
    if Integrity.DAMAGED in found:
        fail(f"{path} is damaged")
    if Integrity.NEWER in found:
        fail(f"{path} is not verified: it needs a later release", ExitCode.UNAVAILABLE)
    if Integrity.UNREADABLE in found:
        fail(f"{path} is not verified: parts of it could not be read", ExitCode.UNAVAILABLE)
