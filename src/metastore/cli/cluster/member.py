"""`metastore member list`, `add`, `promote`, `remove`, `update`, and `transfer`.

All commands can be repeated safely. member_text.py creates the output.
"""

import shlex
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import asdict

import click

from metastore.cli.addresses import given_timeout, open_client, uses_keys
from metastore.cli.keys import level_option
from metastore.cli.terminal.printing import TABLE, output_option, write_document, write_table
from metastore.client.arguments import Level
from metastore.client.errors import MetastoreError
from metastore.client.members import MemberRole
from metastore.client.results import Member
from metastore.transport.protocol.member_ops import PRIORITY_MAX, MemberState, Role

COLUMNS = ("node", "role", "state", "leads", "priority", "address", "name")
_NUMBERS = ("node", "priority")
TABLE_WIDTH = 1500  # too wide for a terminal, which then wraps the lines; addresses must not be cut
OTHER_OPTIONS = "with the options that your nodes need, such as --engine"
EXIT_REMOVED = 7  # the exit code of a node that was removed from the cluster


def print_table(members: Iterable[Member]) -> None:
    from rich.table import Table
    from rich.text import Text

    table = Table(box=None, pad_edge=False)
    for title in COLUMNS:
        table.add_column(title, justify="right" if title in _NUMBERS else "left", no_wrap=True)
    for member in members:
        leads = "leader" if member.is_leader else "-"
        kind = (str(member.node_id), member.role, member.state, leads, str(member.priority))
        table.add_row(*kind, Text(member.address or "-"), Text(member.name or "-"))
    write_table(table, TABLE_WIDTH)


def remarks(members: Sequence[Member], cluster_id: int, has_keys: bool) -> Iterator[str]:
    """Yields a line for each member that is not in its final state, with the next step."""
    for member in members:
        if member.state == MemberState.AWAITED:
            line = serve_line(member, members, cluster_id, has_keys)
            yield (
                f"node {member.node_id} has not come; start it with an empty data_dir, and "
                f"{OTHER_OPTIONS}: {line}"
            )
        elif member.state == MemberState.JOINING:
            yield f"node {member.node_id} catches up, and votes once it has; nothing is to be done"
        elif member.state == MemberState.LEAVING:
            yield f"node {member.node_id} votes until the change under way is done; look again soon"
    if members and not any(member.is_leader for member in members):
        yield "the node asked knows of no leader; see `metastore status`"


def serve_line(member: Member, members: Sequence[Member], cluster_id: int, has_keys: bool) -> str:
    """Returns the command that starts an expected node. `has_keys` means that the cluster uses
    encryption."""
    endpoints = [
        other.address
        for other in members
        if other.node_id != member.node_id
        and other.role != Role.WITNESS
        and other.state != MemberState.AWAITED
    ]
    arguments = ["metastore", "serve", "--node-id", str(member.node_id)]
    arguments += ["--cluster-id", str(cluster_id), "--data-dir", "DATA_DIR"]
    arguments += ["--join", ",".join(endpoints)]
    if member.role != Role.VOTER:
        arguments += ["--role", member.role]
    # After a restore, the cluster does not know the address of a member that was never started.
    arguments += ["--address", member.address or "ADDRESS"]
    if has_keys:
        arguments += ["--secret-file", "SECRET_FILE"]
    return shlex.join(arguments)


def removed(node_ids: Sequence[int], members: Sequence[Member]) -> Iterator[str]:
    names = ", ".join(map(str, node_ids))
    yield f"removed: {names}; {voters(members)}"
    yield (
        f"a removed node that runs stops by itself, with exit code {EXIT_REMOVED}; its id never "
        "comes back, and its data_dir can be deleted"
    )


def voters(members: Iterable[Member]) -> str:
    found = [str(m.node_id) for m in members if m.state == "member" and m.role != Role.LEARNER]
    return f"voters now: {', '.join(found) or 'none'}"


def place_of(member: Member) -> str:
    name = f" ({member.name})" if member.name else ""
    return f"node {member.node_id}{name}: priority {member.priority}, address {member.address}"


node_id_argument = click.argument("node_id", metavar="ID", type=click.IntRange(min=1))
priority_type = click.IntRange(min=0, max=PRIORITY_MAX)
force_option = click.option(
    "--force", is_flag=True, help="Make the change even if too few voters answer afterwards."
)


@click.group()
def member() -> None:
    """Show and change the members of a running cluster.

    \b
    metastore member list
    metastore member remove 4 5

    See docs/operations/members.md.
    """


@member.command("list")
@level_option
@output_option
@click.pass_context
def list_(ctx: click.Context, level: Level, output: str) -> None:
    """Show every member, and what to do for missing ones.

    \b
    metastore member list
    """
    with open_client(ctx) as client:
        found = client.admin.members(level=level)
        cluster_id = client.admin.cluster_id
    if output != TABLE:
        write_document([asdict(member) | {"address": member.address} for member in found], output)
        return
    print_table(found)
    for line in remarks(found, cluster_id, uses_keys(ctx)):
        click.echo(f"metastore: {line}", err=True)


@member.command()
@node_id_argument
@click.argument("address")
@click.option(
    "--role",
    type=click.Choice([role.value for role in Role]),
    default=Role.VOTER.value,
    show_default=True,
    help="voter; learner (has all data, does not vote); witness (votes, has no data).",
)
@click.option(
    "--priority",
    type=priority_type,
    metavar="N",
    default=0,
    show_default=True,
    help="The voter with the highest priority becomes leader if possible.",
)
@click.pass_context
def add(ctx: click.Context, node_id: int, address: str, role: MemberRole, priority: int) -> None:
    """Add the node ID at ADDRESS (HOST or HOST:PORT), and print the command that starts it.

    \b
    metastore member add 4 h4

    The node receives all data before it votes. The id of a removed node is refused.
    """
    with open_client(ctx) as opened:
        members = opened.admin.member_add(
            node_id, address, role=role, priority=priority, timeout_s=given_timeout(ctx)
        )
        cluster_id = opened.admin.cluster_id
    added = _find(members, node_id)
    if added.state != MemberState.AWAITED:
        click.echo(f"node {node_id} is here already, as a {added.role}")
        return
    click.echo(f"node {node_id} is awaited, as a {role}; start it with an empty data_dir:")
    click.echo(serve_line(added, members, cluster_id, uses_keys(ctx)))


@member.command()
@node_id_argument
@force_option
@click.pass_context
def promote(ctx: click.Context, node_id: int, force: bool) -> None:
    """Make the learner ID a voter. The request is refused until the learner has caught up.

    \b
    metastore member promote 4
    """
    with open_client(ctx) as client:
        members = client.admin.member_promote(node_id, force=force, timeout_s=given_timeout(ctx))
    click.echo(f"node {node_id} votes; {voters(members)}")


@member.command()
@click.argument("node_ids", metavar="ID...", type=click.IntRange(min=1), nargs=-1, required=True)
@force_option
@click.pass_context
def remove(ctx: click.Context, node_ids: tuple[int, ...], force: bool) -> None:
    """Remove the nodes ID permanently, all of them or none.

    \b
    metastore member remove 4 5

    The command does not ask for confirmation. It is refused if the voters that answer now would
    have no majority afterwards. The error names the missing voters.
    """
    chosen = tuple(dict.fromkeys(node_ids))
    with open_client(ctx) as client:
        members = client.admin.member_remove(*chosen, force=force, timeout_s=given_timeout(ctx))
    for line in removed(chosen, members):
        click.echo(line)


@member.command()
@node_id_argument
@click.option("--address", metavar="ADDRESS", help="The new address, HOST or HOST:PORT.")
@click.option(
    "--priority",
    type=priority_type,
    metavar="N",
    help="The voter with the highest priority becomes leader if possible.",
)
@click.pass_context
def update(ctx: click.Context, node_id: int, address: str | None, priority: int | None) -> None:
    """Change the address or the priority of the node ID. Omitted values stay.

    \b
    metastore member update 3 --priority 10

    A node reports its address at every start. To move a node, restart it with a new address.
    """
    if priority is None and address is None:
        raise click.UsageError("nothing to update; give --address or --priority", ctx)
    with open_client(ctx) as opened:
        limit_s = given_timeout(ctx)
        members = opened.admin.member_update(
            node_id, address=address, priority=priority, timeout_s=limit_s
        )
    updated = _find(members, node_id)
    click.echo(place_of(updated))
    if address is not None:
        click.echo(
            f"metastore: start node {node_id} with this address from now on; it reports its own "
            "again at every start",
            err=True,
        )


@click.command()
@click.argument("node_id", metavar="[ID]", type=click.IntRange(min=1), required=False)
@click.pass_context
def transfer(ctx: click.Context, node_id: int | None) -> None:
    """Transfer the leadership to the node ID or, without ID, to the most suitable one.

    \b
    metastore transfer 2

    Writes wait for a moment. To prefer a node permanently, give it a priority:
    metastore member update 2 --priority 10
    """
    with open_client(ctx) as client:
        leader_id = client.admin.move_leader(node_id or 0, timeout_s=given_timeout(ctx))
    click.echo(f"node {leader_id} leads")


def _find(members: Sequence[Member], node_id: int) -> Member:
    for found in members:
        if found.node_id == node_id:
            return found
    raise MetastoreError(
        f"node {node_id} is no longer a member, because of another change; see `member list`"
    )
