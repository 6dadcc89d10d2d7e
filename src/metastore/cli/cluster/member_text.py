"""The output of `metastore member`: the table of members, and the next steps.

All functions except print_table are pure.
"""

import shlex
from collections.abc import Iterable, Iterator, Sequence

from metastore.cli.terminal.printing import write_table
from metastore.client.member_results import Member
from metastore.transport.protocol.member_ops import MemberState, Role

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
