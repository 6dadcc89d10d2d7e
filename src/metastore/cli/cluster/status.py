"""`metastore status` prints one row for each node of the cluster, and a verdict.

The command uses the status sockets, which reply even without a leader. cluster_view.py requests the
replies, also for `metastore doctor`.
"""

import sys
import time
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Any

import click

from metastore.cli.cluster.cluster_view import EXIT_CODES, ClusterView, view_cluster
from metastore.cli.terminal.formats import (
    TABLE,
    YAML,
    output_option,
    write_document,
    write_item_now,
)
from metastore.cli.terminal.interrupts import until_interrupted, while_read
from metastore.cli.terminal.printing import write_table
from metastore.transport.addresses import NodeAddress

if TYPE_CHECKING:
    from rich.table import Table

INTERVAL_S = 2.0
COLUMNS = (
    ("node", "node_id"),
    ("state", "state"),
    ("term", "term"),
    ("leader", "leader_id"),
    ("applied", "applied"),
    ("commit", "commit"),
)


@click.command()
@output_option
@click.option("--watch", "is_live", is_flag=True, help="Show the status again and again.")
@click.option(
    "--interval",
    "interval_s",
    type=click.FloatRange(min=0.1, max=86_400),
    default=INTERVAL_S,
    show_default=True,
    metavar="SECONDS",
    help="The time between two updates with --watch.",
)
@click.pass_context
def status(ctx: click.Context, output: str, is_live: bool, interval_s: float) -> None:
    """Show every node of the cluster, and whether an operator must act.

    \b
    metastore status
    metastore status --watch --interval 5

    The last line is the verdict. Exit codes: 0 healthy: a write commits now, and still does after
    one failure; 1 clients are served, but something needs attention; 3 no client can write.

    A node that does not answer within two seconds counts as missing; --timeout changes that.

    With --watch, the command runs until Ctrl-C. If the output is not a terminal, it prints one
    block for each update, or one line with -o json.
    """
    if not is_live:
        view = view_cluster(ctx)
        _print(view, output)
        ctx.exit(EXIT_CODES[view.verdict.health])
    if output == YAML:
        raise click.UsageError("--watch prints a stream, which has no yaml; use -o json", ctx)
    with until_interrupted(), while_read():
        if output == TABLE and sys.stdout.isatty():
            _show_live(_views(ctx, interval_s))
        for view in _views(ctx, interval_s):
            if output == TABLE:
                click.echo(f"{view.time:%Y-%m-%d %H:%M:%S} UTC")
                _print(view, output)
                click.echo()
            else:
                write_item_now({"time": view.time.isoformat(timespec="seconds"), **_document(view)})


def _views(ctx: click.Context, interval_s: float) -> Iterator[ClusterView]:
    view = None
    while True:
        started_s = time.monotonic()
        view = view_cluster(ctx, view)
        yield view
        time.sleep(max(0.0, started_s + interval_s - time.monotonic()))


def _show_live(views: Iterable[ClusterView]) -> None:
    """Shows each view in place of the previous one. The last view stays on the screen."""
    from rich.console import Group
    from rich.live import Live
    from rich.text import Text

    with Live(auto_refresh=False) as live:
        for view in views:
            lines = [f"{view.time:%Y-%m-%d %H:%M:%S} UTC", *view.verdict.lines()]
            live.update(Group(_table(view), Text("\n".join(lines))), refresh=True)


def _print(view: ClusterView, output: str) -> None:
    if output != TABLE:
        write_document(_document(view), output)
        return
    if view.addresses:
        write_table(_table(view))
    click.echo("\n".join(view.verdict.lines()))


def _document(view: ClusterView) -> dict[str, Any]:
    return {
        "health": view.verdict.health.name.lower(),
        "verdict": view.verdict.summary,
        "findings": [finding.as_dict() for finding in view.verdict.findings],
        "nodes": dict(sorted(view.answers.items())),
    }


def _table(view: ClusterView) -> "Table":
    from rich.table import Table
    from rich.text import Text

    table = Table(box=None, pad_edge=False)
    for title, _ in COLUMNS:
        table.add_column(title, justify="left" if title == "state" else "right", no_wrap=True)
    table.add_column("role", no_wrap=True)
    table.add_column("address", no_wrap=True)
    members = _members(view.answers.values())
    for node_id, socket in sorted(view.addresses.items()):
        answer = view.answers[node_id]
        if "error" in answer:
            answer = {"node_id": node_id, "state": str(answer["error"].get("code", "error"))}
        cells = (str(answer.get(field, "-")) for _, field in COLUMNS)
        member = members.get(node_id, {})
        # A restored member has no address until it registers. Its status socket may be known.
        address = NodeAddress(*(str(member.get(name)) for name in NodeAddress._fields))
        table.add_row(*cells, str(member.get("role", "-")), Text(str(address) or socket))
    return table


def _members(answers: Iterable[dict[str, Any]]) -> dict[int, dict[str, Any]]:
    """Returns the members by node id, including those that do not reply. If the lists differ, the
    node with the highest applied index decides."""
    ordered = sorted(answers, key=lambda answer: int(answer.get("applied", -1)))
    return {int(m["node_id"]): m for answer in ordered for m in answer.get("members") or ()}
