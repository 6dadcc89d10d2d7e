"""`metastore restore` creates a member of a new cluster from a backup."""

import os
import shlex
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

import click

from metastore.base import trusted_paths
from metastore.base.private_files import DIRECTORY_MODE
from metastore.cli.exit_codes import ExitCode, warn
from metastore.cli.folder import check_access, remember
from metastore.cli.offline.audit import record_action
from metastore.cli.offline.restore_target import RestoreTarget, find_target
from metastore.cli.options import TrustedPath, global_options
from metastore.cli.privileges import as_owner_with_backup
from metastore.cli.streams import echo
from metastore.cli.terminal.outputs import InputPath
from metastore.cli.terminal.printing import progress_bar
from metastore.node.settings.schema import parse_cluster_id
from metastore.offline.directory import DATA_ERRORS, OPEN_ERRORS, error_message, is_damage
from metastore.offline.etcd.bolt import is_etcd_snapshot
from metastore.offline.restore import RestoreRefused, initial_members_in, new_identity
from metastore.offline.restore import restore as restore_backup
from metastore.transport.limits import SETTING_BYTES_MAX

_NO_SECRET = (
    "no secret is set, so the restored node will accept clients without a secret or token; if "
    "the old cluster had a secret, start the node with --secret-file"
)
_SWITCHES = ("--skip-hash-check", "--mark-compacted")


class _Paths(NamedTuple):
    """The paths to use inside `_as_owner`. Messages show the paths that the user gave instead."""

    folder: Path | None
    data_dir: Path
    backup: Path


class _Command(click.Command):
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Also accepts `--switch=true` and `--switch=false`, as scripts for etcdutl write them."""
        written = {f"{switch}=true": [switch] for switch in _SWITCHES}
        written |= {f"{switch}=false": [] for switch in _SWITCHES}
        return super().parse_args(ctx, [new for old in args for new in written.get(old, [old])])


@click.command(
    cls=_Command,
    epilog="Exit codes: 0 restored, 1 refused or the backup is damaged, 3 a file could not be read "
    "or written, or the engine is not installed.",
)
@click.argument("file", type=InputPath())
@click.option("--data-dir", type=TrustedPath(path_type=Path), help="A new or empty directory.")
@click.option(
    "--config", metavar="FILE", help="The settings file, as for `serve`. [env METASTORE_CONFIG]"
)
@click.option(
    "--cluster-id",
    metavar="NAME",
    help="The cluster ID, which may be the same as before. [default: as for `serve`]",
)
@click.option(
    "--node-id",
    type=click.IntRange(min=1),
    metavar="ID",
    help="The ID of this member. [default: as for `serve`]",
)
@click.option(
    "--members",
    multiple=True,
    metavar="ADDRESS,...",
    help="The members of the new cluster, as for `serve`, or only their IDs. The IDs of members "
    "that were removed from the old cluster cannot be reused. [default: only this node]",
)
@click.option(
    "--name",
    metavar="NAME",
    help="The member's name, if `metastore etcd` will run it. [default: default]",
)
@click.option("--initial-cluster", metavar="NAME=URL,...", help="As for `metastore etcd`.")
@click.option("--initial-cluster-token", metavar="TOKEN", help="As for `metastore etcd`.")
@click.option("--initial-advertise-peer-urls", metavar="URL,...", help="As for `metastore etcd`.")
@click.option(
    "--engine",
    type=click.Choice(["memory", "rocksdb"]),
    help="Storage engine of the new node. Any backup works with any engine. [default: memory]",
)
@click.option(
    "--bump-revision",
    type=click.IntRange(min=0, max=1 << 50),
    metavar="COUNT",
    help="Increase the revision by at least this amount. When a backup is restored, the revision "
    "always jumps to the current time in microseconds. For an etcd snapshot, it jumps only "
    "with this option, which you need if etcd accepted writes after the snapshot.",
)
@click.option(
    "--skip-hash-check",
    is_flag=True,
    help="Accept an etcd database without a hash, such as one copied from a data directory.",
)
@click.option(
    "--mark-compacted",
    is_flag=True,
    help="As for etcdutl. With --bump-revision, all earlier revisions always count as compacted.",
)
@click.option("--wal-dir", metavar="DIR", help="Has no effect, because the log is in --data-dir.")
# An option of etcd's storage engine, bbolt; accepted and ignored.
@click.option("--initial-memory-map-size", type=int, hidden=True)
@click.pass_context
def restore(
    ctx: click.Context,
    /,
    file: Path,
    bump_revision: int | None,
    **flags: Any,
) -> None:
    """Restore the backup FILE into the data directory of one member of a new cluster.

    Stop the old cluster, and restore only one node. Then start that node, and start the others
    with empty directories, so that they copy its data.

    \b
    metastore restore monday.backup --data-dir node-1 --node-id 1

    Alternatively, restore every member with the same FILE and the same --members. Without
    --members, each restored node would be a separate store.

    \b
    metastore restore monday.backup --data-dir b --node-id 2 --members a,b,c

    Like `serve`, the command reads the directory, engine and IDs, but not the members, from
    METASTORE_* variables and the settings file, unless flags override them. With the flags of
    `etcdutl snapshot restore`, or for an etcd snapshot without any IDs and members, it creates a
    member for `metastore etcd`, by default in the directory NAME.etcd.

    Keys, their revisions and leases are restored, and each lease starts with its full time to live.
    Sessions and history are not restored. On first start, the revision jumps above any revision
    that the old cluster used, and running applications lose their locks.

    FILE can also be a snapshot from `etcdctl snapshot save`, in which case the revision and history
    are kept.
    """
    target = find_target(ctx, file, {name: value for name, value in flags.items() if value})
    member = target.member
    try:
        cluster_id = parse_cluster_id(member.cluster_id)
        identity = new_identity(
            cluster_id, member.node_id, target.engine, has_secret=target.has_secret
        )
        initial_members = initial_members_in(member.members or str(member.node_id))
    except ValueError as error:
        raise click.UsageError(f"expected {error}", ctx) from None
    _check_bump(ctx, file, bump_revision, flags["mark_compacted"])
    if flags["wal_dir"]:
        warn("--wal-dir has no effect, because the log is in --data-dir")
    shown_backup, folder = str(file.absolute()), global_options(ctx).folder
    with (
        _removed_after_failure(member.data_dir, folder),
        _as_owner(folder, member.data_dir, file) as paths,
    ):
        try:
            with progress_bar() as show:
                result = restore_backup(
                    paths.backup,
                    paths.data_dir,
                    identity,
                    initial_members,
                    show,
                    bump_revision=bump_revision or 0,
                    skip_hash_check=flags["skip_hash_check"],
                )
        except (*OPEN_ERRORS, *DATA_ERRORS, RestoreRefused) as error:
            _report_failure(error, paths, member.data_dir, file)
            is_refused = isinstance(error, RestoreRefused) or is_damage(error)
            ctx.exit(ExitCode.FAILED if is_refused else ExitCode.UNAVAILABLE)
        record_action(paths.data_dir, "restore", backup=shown_backup)
        if paths.folder is not None:
            remember(paths.folder, cluster_id=member.cluster_id)
    node = f"node {member.node_id} of cluster '{member.cluster_id}'"
    contents = f"engine {target.engine}, {result.key_count} keys, revision {result.revision}"
    echo(f"{member.data_dir}: {node}, {contents}; {_how_to_start(folder, target)}")
    echo(_members_line([one.node_id for one in initial_members]))
    # A folder creates its own secret, and a store with tokens does not start without one.
    needs_secret = folder or (result.has_tokens and not target.is_insecure)
    if not (target.has_secret or needs_secret):
        warn(_NO_SECRET)
    if count := result.keys_without_lease:
        warn(f"{count} keys refer to leases that are not in {file}; they are kept without a lease")
    if result.largest_bytes > target.request_bytes_max:
        warn(_too_large_line(result.largest_bytes, target))


@contextmanager
def _removed_after_failure(*directories: Path | None) -> Iterator[None]:
    """Removes the empty directories that a failed block has created, which look like new stores."""
    new = [one for one in directories if one is not None and not os.path.lexists(one)]
    try:
        yield
    except BaseException:
        for directory in new:
            with suppress(OSError):
                directory.rmdir()
        raise


@contextmanager
def _as_owner(folder: Path | None, data_dir: Path, file: Path) -> Iterator[_Paths]:
    """Makes root act as the owner of the --dir folder or, without --dir, of the data directory."""
    if folder is None:
        with as_owner_with_backup(data_dir, file) as (place, backup):
            yield _Paths(folder=None, data_dir=place.inside, backup=backup)
    else:
        data_dir = data_dir.absolute()
        trusted_paths.make_directories(folder, DIRECTORY_MODE)
        with as_owner_with_backup(folder, file) as (place, backup):
            check_access(place.inside, writes=True)
            yield _Paths(folder=place.inside, data_dir=place.path(data_dir), backup=backup)


def _report_failure(error: Exception, paths: _Paths, data_dir: Path, file: Path) -> None:
    warn(f"nothing was restored: {error_message(error).replace(str(paths.backup), str(file))}")
    if paths.folder is not None and (paths.data_dir / "identity").exists():
        warn(
            "stop the applications that use the folder, stop its node, move "
            f"{data_dir} away, and run this command again; or restore into a new folder"
        )


def _too_large_line(size_bytes: int, target: RestoreTarget) -> str:
    found = f"the largest key takes {size_bytes} bytes with its value, and can be read and deleted"
    if size_bytes > SETTING_BYTES_MAX:
        return f"{found}; it cannot be written again, because no node accepts more than 10 MiB"
    is_etcd = target.member.etcd_name is not None
    setting = "--max-request-bytes" if is_etcd else "the setting request_bytes_max"
    return f"{found}; to write it again, all members need {setting} above this size"


def _how_to_start(folder: Path | None, target: RestoreTarget) -> str:
    member = target.member
    if folder is not None:
        return "it starts when an application next opens the folder"
    if member.etcd_name is None:
        return f"start it with --cluster-id {member.cluster_id} --engine {target.engine}"
    engine = "" if target.engine == "memory" else f"METASTORE_ENGINE={target.engine} "
    command = f"{engine}metastore etcd --name {shlex.quote(member.etcd_name)}"
    return f"start it with `{command}` and the same --initial-cluster"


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


def _check_bump(
    ctx: click.Context, file: Path, bump_revision: int | None, mark_compacted: bool
) -> None:
    """Raises click.UsageError if the revision would stay, although the file or a flag rules that
    out."""
    if mark_compacted and not bump_revision:
        ctx.fail("--mark-compacted requires a --bump-revision above 0")
    if bump_revision == 0 and not is_etcd_snapshot(file):
        text = (
            "the revision must be increased when restoring a backup; only an etcd snapshot can "
            "keep its revision"
        )
        raise click.UsageError(text, ctx)
