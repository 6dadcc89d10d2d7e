"""`metastore restore` creates one member of a new cluster from a backup or an etcd snapshot.

The offline tools of the node are imported only when the command runs.
"""

from pathlib import Path
from typing import Any

import click

from metastore.client.command.exit_codes import ExitCode
from metastore.client.command.folder import remember
from metastore.client.command.terminal.outputs import InputPath
from metastore.client.command.terminal.progress import progress_bar


@click.command(
    epilog="Exit codes: 0 restored, 1 refused or the backup is damaged, 3 a file could not be read "
    "or written, or the engine is not installed."
)
@click.argument("file", type=InputPath())
@click.option(
    "--data-dir", required=True, type=click.Path(path_type=Path), help="A new or empty directory."
)
@click.option(
    "--cluster-id",
    metavar="NEWNAME",
    help="The id of the new cluster. Choose another one than that of the old cluster.",
)
@click.option("--node-id", type=click.IntRange(min=1), metavar="ID", help="The id of this member.")
@click.option(
    "--members",
    multiple=True,
    metavar="ADDRESS,...",
    help="The members of the new cluster, as for `serve`, or only their ids. Ids of members that "
    "were removed from the old cluster are refused. [default: only this node]",
)
@click.option(
    "--name", metavar="NAME", help="For a node that `metastore etcd` will run: its --name."
)
@click.option(
    "--initial-cluster",
    metavar="NAME=URL,...",
    help="Use this with --name instead of --cluster-id, --node-id and --members, as with `etcdctl "
    "snapshot restore`.",
)
@click.option(
    "--initial-cluster-token",
    metavar="TOKEN",
    default="etcd-cluster",
    help="As for `metastore etcd`.  [default: etcd-cluster]",
)
@click.option(
    "--engine",
    type=click.Choice(["memory", "rocksdb"]),
    default="memory",
    show_default=True,
    help="Engine of the new node. Every backup works with every engine.",
)
@click.option(
    "--bump-revision",
    type=click.IntRange(min=0, max=1 << 50),
    metavar="COUNT",
    help="Raise the revision by this number, so that it is higher than any revision of"
    " the old cluster after the backup. 0 keeps the revision and the history of "
    "an etcd snapshot. Use it only if etcd accepted no later writes. [default: "
    "1000000; 0 for an etcd snapshot]",
)
@click.option(
    "--skip-hash-check",
    is_flag=True,
    help="Accept an etcd database without a hash, copied from a data directory.",
)
@click.pass_context
def restore(
    ctx: click.Context,
    file: Path,
    data_dir: Path,
    cluster_id: str | None,
    node_id: int | None,
    members: tuple[str, ...],
    name: str | None,
    initial_cluster: str | None,
    initial_cluster_token: str,
    engine: str,
    bump_revision: int | None,
    skip_hash_check: bool,
) -> None:
    """Create the data directory of one member of a new cluster from the backup FILE. Run the
    command for every member with the same FILE, and then start all members.

    \b
    metastore restore monday.backup --data-dir node-1 --cluster-id new --node-id 1

    The keys, their revisions and the leases are restored, and leases get their full time to live.
    Sessions and history are not restored: all revisions up to the raised one count as compacted, so
    that watches and caches of the old cluster fail clearly. FILE can also be an etcd snapshot
    (`etcdctl snapshot save`). Then revision and history are kept.
    """
    from metastore.node.offline.failures import BAD, NOT_READ, is_damage, text_of
    from metastore.node.offline.restore import Refused, founders_in, new_identity, restore
    from metastore.node.settings.schema import parse_cluster_id

    if (name is None) != (initial_cluster is None):
        ctx.fail("--name and --initial-cluster need each other")
    if name is not None and initial_cluster is not None:
        from metastore.client.command.etcd.etcd_mapping import founders_of

        if cluster_id is not None or node_id is not None or members:
            ctx.fail("use --name and --initial-cluster, or --cluster-id, --node-id and --members")
        node_id, cluster_id, members = founders_of(name, initial_cluster, initial_cluster_token)
    if cluster_id is None or node_id is None:
        ctx.fail("--cluster-id and --node-id are needed, or --name and --initial-cluster")
    try:
        identity = new_identity(parse_cluster_id(cluster_id), node_id, engine)
        founders = founders_in(members or str(node_id))
    except ValueError as error:
        raise click.UsageError(f"expected {error}", ctx) from None
    _check_bump(ctx, file, bump_revision)
    options: Any = {"bump_revision": bump_revision, "skip_hash_check": skip_hash_check}
    try:
        with progress_bar() as show:
            result = restore(file, data_dir, identity, founders, show, **options)
    except (*NOT_READ, *BAD, Refused) as error:
        click.echo(f"metastore: nothing was restored: {text_of(error)}", err=True)
        is_refused = isinstance(error, Refused) or is_damage(error)
        ctx.exit(ExitCode.FAILED if is_refused else ExitCode.UNAVAILABLE)
    start = _prepare_start(ctx, cluster_id, engine, name)
    click.echo(f"{data_dir}: node {node_id} of cluster {cluster_id}, {_summary(result)}; {start}")
    click.echo(_members_line([member.node_id for member in founders]))
    _report_leases(file, result.keys_without_lease)


def _prepare_start(ctx: click.Context, cluster_id: str, engine: str, name: str | None) -> str:
    """Returns how the restored node is started."""
    if (folder := ctx.obj["folder"]) is not None:
        remember(folder, cluster_id=cluster_id, engine=engine)
        return "the next program that opens the folder starts it"
    if name is not None:
        return f"start it with `metastore etcd --name {name}` and the same --initial-cluster"
    return f"start it with --cluster-id {cluster_id} --engine {engine}"


def _members_line(node_ids: list[int]) -> str:
    """Returns a line that names the members. Without it, an operator would notice a wrong list only
    after the start, when the nodes refuse each other."""
    if len(node_ids) == 1:
        return (
            f"node {node_ids[0]} is the only member; for a larger cluster, start the other "
            "nodes with empty directories"
        )
    listed = ", ".join(map(str, node_ids))
    return f"the members are {listed}; restore each with the same file and members"


def _summary(result: Any) -> str:
    return f"{result.key_count} keys, revision {result.revision}"


def _check_bump(ctx: click.Context, file: Path, bump_revision: int | None) -> None:
    """Raises click.UsageError if `--bump-revision 0` is used with a file that is not an etcd
    snapshot."""
    from metastore.node.offline.etcd.snapshot_file import is_etcd_snapshot

    if bump_revision == 0 and not is_etcd_snapshot(file):
        text = "the revision of a backup has to be raised; only that of an etcd snapshot may stay"
        raise click.UsageError(text, ctx)


def _report_leases(file: Path, keys_without_lease: int) -> None:
    if keys_without_lease:
        click.echo(
            f"metastore: {keys_without_lease} keys name leases that are not in {file}; they stay, "
            "without a lease",
            err=True,
        )
