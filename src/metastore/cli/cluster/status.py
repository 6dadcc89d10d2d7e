"""`metastore status` prints one row per node, and a verdict on the cluster's health.

It uses the status sockets, which reply even without a leader. `metastore doctor` uses the same
view.
"""

import sys
import time
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

import click
import zmq

from metastore.base.user_text import printable
from metastore.cli.addresses import find_endpoints, find_security, open_client, read_cluster_or_none
from metastore.cli.exit_codes import ExitCode
from metastore.cli.folder import folder_hint
from metastore.cli.folder_node import attach_or_start_node
from metastore.cli.options import given_timeout, global_options
from metastore.cli.streams import echo, echo_table
from metastore.cli.terminal.interrupts import exit_on_closed_stdout, until_interrupted
from metastore.cli.terminal.printing import (
    TABLE,
    UNCUT_WIDTH,
    YAML,
    make_table,
    output_option,
    table_text,
    write_document,
    write_item,
)
from metastore.client.cluster.status_client import (
    REFUSED_S,
    STATUS_TIMEOUT_S,
    ask_statuses,
    replies_by_member,
)
from metastore.client.core.core_client import CoreClient
from metastore.client.errors import Unavailable
from metastore.health.findings import ERROR, NOTE, WARNING, Finding
from metastore.health.releases import judge_release
from metastore.health.rules import SLOW_DNS
from metastore.health.verdict import Health, Verdict, evaluate
from metastore.transport.addresses import FOLDER_STATUS, IPC, NodeAddress, address_for_client
from metastore.transport.protocol.detailed_status import (
    MemberStatus,
    StatusError,
    StatusOrError,
    newest_members,
    parse_statuses,
    without_errors,
)

if TYPE_CHECKING:
    from rich.table import Table

EXIT_CODES = {
    Health.HEALTHY: ExitCode.OK,
    Health.DEGRADED: ExitCode.FAILED,
    Health.UNAVAILABLE: ExitCode.UNAVAILABLE,
}
# By default, `status` and `doctor` wait this long if the --dir folder's node is unresponsive.
DIAGNOSIS_S = 3.0


@dataclass(frozen=True, slots=True)
class ClusterView:
    """The status of a cluster at one point in time.

    Holds the status addresses and the replies by node ID, both empty if no node was found, and the
    verdict. If the endpoints are etcd URLs, `endpoint` is a node address that a Client can use.
    """

    time: datetime
    addresses: dict[int, str]
    replies: dict[int, dict[str, Any]]
    verdict: Verdict
    endpoint: str | None = None

    def statuses(self) -> dict[int, StatusOrError]:
        """Parses the replies, which stay as the nodes sent them for `-o json`."""
        return parse_statuses(self.replies)


def view_cluster(ctx: click.Context, previous: ClusterView | None = None) -> ClusterView:
    """Requests the status of all members. With `previous`, reuses that view's addresses instead of
    discovering the nodes again."""
    try:
        if previous is None or not previous.addresses:
            known, endpoint = _find_nodes(ctx)
        else:
            known, endpoint = previous.addresses, previous.endpoint
        now = datetime.now(UTC)  # the nodes reply at once, but `_ask` then waits for missing ones
        addresses, replies = _ask(ctx, known)
    except Unavailable as error:
        advice = f"tried {', '.join(find_endpoints(ctx))}{folder_hint(ctx)}; {SLOW_DNS}"
        finding = Finding(ERROR, str(error), advice, rule="no_reply")
        return ClusterView(datetime.now(UTC), {}, {}, Verdict.of([finding]))
    verdict = judge_cluster(ctx, parse_statuses(replies), now)
    return ClusterView(now, addresses, replies, verdict, endpoint)


def judge_cluster(
    ctx: click.Context, statuses: Mapping[int, StatusOrError], now: datetime
) -> Verdict:
    """Returns the verdict on the nodes, including those that are newer than this installation.
    Without --dir, a newer node is only a note, because a client does not restart it."""
    options, found = global_options(ctx), []
    if options.reached is not None and (failure := options.reached.failure()):
        found.append(Finding(WARNING, failure, rule="no_reply"))
    for node_id, status in sorted(without_errors(statuses).items()):
        if finding := judge_release(f"node {node_id}", status.as_dict()):
            severity = NOTE if options.folder is None else finding.severity
            found.append(finding._replace(severity=severity, nodes=(node_id,)))
    return evaluate(statuses, now, found)


def reply_timeout_s(ctx: click.Context) -> float:
    """Returns how long to wait for a node's reply, in seconds."""
    return given_timeout(ctx) or STATUS_TIMEOUT_S


def _find_nodes(ctx: click.Context) -> tuple[dict[int, str], str | None]:
    """Returns the status addresses by node id, and the `endpoint` of the view. Raises Unavailable
    if no node can be found."""
    if global_options(ctx).folder is not None:
        attach_or_start_node(ctx, reports_health=True, running_wait_s=DIAGNOSIS_S)
    cluster = read_cluster_or_none(ctx)
    if cluster is not None:
        return cluster.status, None
    endpoints = find_endpoints(ctx)
    error = Unavailable("no node responded at these URLs")
    if not all(text.startswith(("http://", "https://")) for text in endpoints):
        try:
            with open_client(ctx, CoreClient) as client:
                nodes = client.admin.known_nodes(timeout_s=reply_timeout_s(ctx))
            return {node.node_id: node.status for node in nodes}, None
        except Unavailable as native_error:
            if not global_options(ctx).endpoints:
                raise
            error = native_error
    # Imported late, because it loads ssl and http.
    from metastore.client.cluster.etcd_urls import find_by_urls

    if found := find_by_urls(endpoints, reply_timeout_s(ctx), find_security(ctx)):
        endpoint = address_for_client(found[0].client)
        return {one.node_id: one.status for one in found}, endpoint
    raise error


def _ask(
    ctx: click.Context, addresses: dict[int, str]
) -> tuple[dict[int, str], dict[int, dict[str, Any]]]:
    """Returns the status addresses and the replies by node id. Also asks the members that are
    missing in `addresses`."""

    def ask(sockets: Mapping[int, str]) -> dict[str, dict[str, Any]]:
        context: zmq.Context[Any] = zmq.Context.instance()
        security = find_security(ctx)
        refused_s = given_timeout(ctx) or REFUSED_S
        return ask_statuses(
            context, sockets.values(), reply_timeout_s(ctx), security, refused_s=refused_s
        )

    by_address = ask(addresses)
    replies = replies_by_member(addresses, by_address)
    running = without_errors(parse_statuses(replies))
    # If all known members were replaced, only their successors have the member list.
    listed = newest_members(running.values()) or newest_members(parse_statuses(by_address).values())
    members = {member.node_id: member.status for member in listed}
    if not members:
        return addresses, replies
    # A restored member has no address in the member list until it registers.
    members = {node_id: found or addresses.get(node_id, "") for node_id, found in members.items()}
    # A file or a node that lags behind may contain wrong members or addresses.
    corrected = {
        node_id: address
        for node_id, address in members.items()
        if addresses.get(node_id) != address and node_id not in running
    }
    addresses = addresses | corrected
    replies |= replies_by_member(corrected, ask(corrected))
    return (
        {node_id: addresses[node_id] for node_id in members},
        {node_id: replies[node_id] for node_id in members},
    )


INTERVAL_S = 2.0
COLUMNS = ("node", "state", "term", "leader", "applied", "commit", "role", "address")


@click.command()
@output_option
@click.option("--watch", "is_live", is_flag=True, help="Refresh the status continuously.")
@click.option(
    "--interval",
    "interval_s",
    type=click.FloatRange(min=0.1, max=86_400),
    default=INTERVAL_S,
    show_default=True,
    metavar="SECONDS",
    help="Time between updates with --watch.",
)
@click.pass_context
def status(ctx: click.Context, output: str, is_live: bool, interval_s: float) -> None:
    """Show the status of every node, and whether the cluster needs attention.

    \b
    metastore status
    metastore status --watch --interval 5
    metastore --endpoints http://10.0.0.1:2379 status    # an etcd URL

    The last line is the verdict. A node that does not respond within two seconds counts as missing;
    use --timeout to change that.

    With --watch, the command runs until you press Ctrl-C. If the output is not a terminal, it
    prints one block per update, or one line per update with -o json.

    Exit codes: 0 healthy (writes commit, and would still commit after one failure); 1 clients are
    served, but something needs attention; 3 no client can write.
    """
    if not is_live:
        view = view_cluster(ctx)
        _print(view, output)
        ctx.exit(EXIT_CODES[view.verdict.health])
    if output == YAML:
        raise click.UsageError("--watch does not support -o yaml; use -o json", ctx)
    with until_interrupted(), exit_on_closed_stdout():
        if output == TABLE and sys.stdout.isatty():
            _show_live(_views(ctx, interval_s))
        for view in _views(ctx, interval_s):
            if output == TABLE:
                echo(f"{view.time:%Y-%m-%d %H:%M:%S} UTC")
                _print(view, output)
                echo()
            else:
                write_item({"time": view.time.isoformat(timespec="seconds"), **_document(view)})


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
            table = Text.from_ansi(table_text(_table(view), UNCUT_WIDTH))
            live.update(Group(table, Text("\n".join(map(printable, lines)))), refresh=True)


def _print(view: ClusterView, output: str) -> None:
    if output != TABLE:
        write_document(_document(view), output)
        return
    if view.addresses:
        echo_table(table_text(_table(view), UNCUT_WIDTH))
    echo("\n".join(view.verdict.lines()))


def _document(view: ClusterView) -> dict[str, Any]:
    return {
        "health": view.verdict.health.name.lower(),
        "verdict": view.verdict.summary,
        "findings": [finding.as_dict() for finding in view.verdict.findings],
        "nodes": dict(sorted(view.replies.items())),
    }


def _table(view: ClusterView) -> Table:
    rows = []
    statuses = view.statuses()
    running = without_errors(statuses)
    members = {member.node_id: member for member in newest_members(running.values())}
    # The engines differ during a conversion. Otherwise, their column would only widen the table.
    engines = {node_id: status.engine for node_id, status in running.items() if status.engine}
    shows_engines = len(set(engines.values())) > 1
    for node_id, socket in sorted(view.addresses.items()):
        member = members.get(node_id) or MemberStatus(node_id=node_id)
        # A restored member has no address until it registers. Its status socket may be known.
        address = NodeAddress(
            peer=member.peer, client=member.client, status=member.status, snapshot=member.snapshot
        )
        shown = str(address) or socket.removeprefix(IPC).removesuffix(f"/{FOLDER_STATUS}")
        row = [*_raft_cells(node_id, statuses[node_id]), member.role or "-", shown]
        if shows_engines:
            row.append(engines.get(node_id, "-"))
        rows.append(row)
    columns = (*COLUMNS, "engine") if shows_engines else COLUMNS
    return make_table(columns, rows, numbers=("node", "term", "leader", "applied", "commit"))


def _raft_cells(node_id: int, status: StatusOrError) -> tuple[object, ...]:
    if isinstance(status, StatusError):
        return (node_id, status.code, "-", "-", "-", "-")
    return (
        status.node_id,
        status.state,
        status.term,
        status.leader_id,
        status.applied,
        status.commit,
    )
