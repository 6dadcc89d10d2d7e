"""`metastore member list`, `add`, `promote`, `remove`, `update`, and `transfer`.

All of these commands are idempotent.
"""

import shlex
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import asdict

import click

from metastore.cli.addresses import find_security, open_client
from metastore.cli.exit_codes import warn
from metastore.cli.keys import level_option
from metastore.cli.options import given_timeout
from metastore.cli.streams import echo, echo_table
from metastore.cli.terminal.printing import (
    TABLE,
    UNCUT_WIDTH,
    make_table,
    output_option,
    table_text,
    write_document,
)
from metastore.client.arguments import Level
from metastore.client.core.core_client import CoreClient
from metastore.client.errors import MetastoreError
from metastore.client.members import MemberRole
from metastore.client.results import Member
from metastore.node.command_line import node_command
from metastore.transport.protocol.member_ops import PRIORITY_MAX, MemberState, Role

COLUMNS = ("node", "role", "state", "leads", "priority", "address", "name")


def _row(member: Member) -> tuple[object, ...]:
    standing = (member.role, member.state, "leader" if member.is_leader else "-", member.priority)
    return (member.node_id, *standing, member.address or "-", member.name or "-")


def _next_steps(members: Sequence[Member], cluster_id: int, has_keys: bool) -> Iterator[str]:
    """Yields a line for each member that is not in its final state, with the next step."""
    for member in members:
        if member.state == MemberState.AWAITED:
            line = _serve_line(member, members, cluster_id, has_keys)
            yield (
                f"node {member.node_id} has not joined yet; start it with a new data_dir, "
                f"adding any options that your nodes need, such as --engine: {line}"
            )
        elif member.state == MemberState.JOINING:
            yield f"node {member.node_id} is catching up, and will then become a voter"
        elif member.state == MemberState.LEAVING:
            yield (
                f"node {member.node_id} remains a voter until the current membership change is "
                "complete"
            )
    if members and not any(member.is_leader for member in members):
        yield "the queried node has no leader; see `metastore status`"


def _serve_line(member: Member, members: Sequence[Member], cluster_id: int, has_keys: bool) -> str:
    """Returns the command that starts an expected node. `has_keys` means that the cluster uses
    encryption."""
    endpoints = [
        other.address
        for other in members
        if other.node_id != member.node_id and other.state != MemberState.AWAITED
    ]
    settings = {
        "node_id": member.node_id,
        "cluster_id": cluster_id,
        "data_dir": "DATA_DIR",
        "join": ",".join(endpoints),
        "role": None if member.role == Role.VOTER else member.role,
        # After a restore, the cluster does not know the address of a member that was never started.
        "address": member.address or "ADDRESS",
        "secret_file": "SECRET_FILE" if has_keys else None,
    }
    return shlex.join(node_command(settings, program=("metastore", "serve")))


def _voters(members: Iterable[Member]) -> str:
    found = [str(m.node_id) for m in members if m.state == "member" and m.role != Role.LEARNER]
    return f"voters now: {', '.join(found) or 'none'}"


node_id_argument = click.argument("node_id", metavar="ID", type=click.IntRange(min=1))
priority_type = click.IntRange(min=0, max=PRIORITY_MAX)
force_option = click.option(
    "--force",
    is_flag=True,
    help="Make the change even if too few voters would be reachable afterwards.",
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
    """List the members, with the next step for any that have not fully joined.

    \b
    metastore member list
    """
    with open_client(ctx, CoreClient) as client:
        found = client.admin.members(level=level)
        cluster_id = client.admin.cluster_id
    if output != TABLE:
        write_document([asdict(member) | {"address": member.address} for member in found], output)
        return
    table = make_table(COLUMNS, map(_row, found), numbers=("node", "priority"))
    echo_table(table_text(table, UNCUT_WIDTH))
    for line in _next_steps(found, cluster_id, find_security(ctx) is not None):
        warn(line)


@member.command()
@node_id_argument
@click.argument("address")
@click.option(
    "--role",
    type=click.Choice([role.value for role in Role]),
    default=Role.VOTER.value,
    show_default=True,
    help="A learner replicates all data, but does not vote.",
)
@click.option(
    "--priority",
    type=priority_type,
    metavar="N",
    default=0,
    show_default=True,
    help="Election priority. The voter with the highest priority is preferred as leader.",
)
@click.pass_context
def add(ctx: click.Context, node_id: int, address: str, role: MemberRole, priority: int) -> None:
    """Add the node ID at ADDRESS (HOST or HOST:PORT), and print the command that starts it.

    \b
    metastore member add 4 h4

    The node receives all data before it starts to vote. The ID of a removed node cannot be reused.
    """
    with open_client(ctx, CoreClient) as opened:
        members = opened.admin.member_add(
            node_id, address, role=role, priority=priority, timeout_s=given_timeout(ctx)
        )
        cluster_id = opened.admin.cluster_id
    added = _find(members, node_id)
    if added.state != MemberState.AWAITED:
        echo(f"node {node_id} is already a {added.role}")
        return
    echo(f"node {node_id} was added as a {role}; start it with a new data_dir:")
    echo(_serve_line(added, members, cluster_id, find_security(ctx) is not None))


@member.command()
@node_id_argument
@force_option
@click.pass_context
def promote(ctx: click.Context, node_id: int, force: bool) -> None:
    """Promote the learner ID to a voter. This fails until the learner has caught up.

    \b
    metastore member promote 4
    """
    with open_client(ctx, CoreClient) as client:
        members = client.admin.member_promote(node_id, force=force, timeout_s=given_timeout(ctx))
    echo(f"node {node_id} is now a voter; {_voters(members)}")


@member.command()
@click.argument("node_ids", metavar="ID...", type=click.IntRange(min=1), nargs=-1, required=True)
@force_option
@click.pass_context
def remove(ctx: click.Context, node_ids: tuple[int, ...], force: bool) -> None:
    """Permanently remove one or more nodes. Either all of them are removed, or none.

    \b
    metastore member remove 4 5

    The command does not ask for confirmation. It fails if the voters that are currently reachable
    would not form a majority afterwards; the error lists the unreachable voters.
    """
    chosen = tuple(dict.fromkeys(node_ids))
    with open_client(ctx, CoreClient) as client:
        members = client.admin.member_remove(*chosen, force=force, timeout_s=given_timeout(ctx))
    echo(f"removed: {', '.join(map(str, chosen))}; {_voters(members)}")
    echo(
        "a removed node exits with code 7, and its ID cannot be reused; you can delete its data_dir"
    )


@member.command()
@node_id_argument
@click.option("--address", metavar="ADDRESS", help="The new address, HOST or HOST:PORT.")
@click.option(
    "--priority",
    type=priority_type,
    metavar="N",
    help="Election priority. The voter with the highest priority is preferred as leader.",
)
@click.pass_context
def update(ctx: click.Context, node_id: int, address: str | None, priority: int | None) -> None:
    """Change the address or priority of the node ID. Omitted values are left unchanged.

    \b
    metastore member update 3 --priority 10

    A node reports its address whenever it starts, so you can move a node by restarting it with a
    new address.
    """
    if priority is None and address is None:
        raise click.UsageError("nothing to update; specify --address or --priority", ctx)
    with open_client(ctx, CoreClient) as opened:
        timeout_s = given_timeout(ctx)
        members = opened.admin.member_update(
            node_id, address=address, priority=priority, timeout_s=timeout_s
        )
    updated = _find(members, node_id)
    name = f" ({updated.name})" if updated.name else ""
    echo(f"node {node_id}{name}: priority {updated.priority}, address {updated.address}")
    if address is not None:
        warn(
            f"start node {node_id} with this address from now on, or it will revert to the old "
            "address"
        )


@click.command()
@click.argument("node_id", metavar="[ID]", type=click.IntRange(min=1), required=False)
@click.pass_context
def transfer(ctx: click.Context, node_id: int | None) -> None:
    """Transfer leadership to the node ID, or to the most suitable node if ID is omitted.

    \b
    metastore transfer 2

    Writes pause briefly during the transfer. To prefer a node permanently, give it a priority:

    \b
    metastore member update 2 --priority 10
    """
    with open_client(ctx, CoreClient) as client:
        leader_id = client.admin.move_leader(node_id or 0, timeout_s=given_timeout(ctx))
    echo(f"node {leader_id} is the leader")


def _find(members: Sequence[Member], node_id: int) -> Member:
    for found in members:
        if found.node_id == node_id:
            return found
    raise MetastoreError(
        f"node {node_id} was removed by a concurrent change; see `metastore member list`"
    )
