"""`metastore restore` and `recover` prepare a data directory after a cluster was lost."""

import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import click

from metastore.base import trusted_paths
from metastore.base.private_files import DIRECTORY_MODE
from metastore.cli.etcd.etcd_mapping import initial_members_of
from metastore.cli.exit_codes import ExitCode, fail, warn
from metastore.cli.folder import check_access, last_start, refuse_folder, remember
from metastore.cli.options import TrustedPath, global_options
from metastore.cli.privileges import as_owner_of_data_directory, as_owner_with_backup
from metastore.cli.stop import as_owner_of_stopped_folder
from metastore.cli.terminal.outputs import InputPath
from metastore.cli.terminal.printing import progress_bar
from metastore.engines.snapshots.snapshot_format import is_snapshot
from metastore.node.access.audit import leave_note
from metastore.node.settings.checks import resolve_own_address
from metastore.node.settings.schema import NodeSettingsInvalid, Settings, parse_cluster_id
from metastore.node.settings.sources import parse_sources, stored
from metastore.node.settings.values import DEFAULT_CLUSTER
from metastore.offline import liveness
from metastore.offline.directory import DATA_ERRORS, OPEN_ERRORS, error_message, is_damage
from metastore.offline.etcd.bolt import is_etcd_snapshot
from metastore.offline.recover import (
    RecoveryPlan,
    RecoveryRefused,
    RecoveryUnfinished,
    open_recovery,
)
from metastore.offline.restore import RestoreRefused, initial_members_in, new_identity
from metastore.offline.restore import restore as restore_backup
from metastore.transport.limits import DEFAULT_LIMITS, SETTING_BYTES_MAX

_OF_ETCD = ("name", "initial_cluster", "initial_cluster_token", "initial_advertise_peer_urls")
_OF_ETCDUTL = (*_OF_ETCD, "skip_hash_check", "mark_compacted", "wal_dir", "initial_memory_map_size")
_OF_SERVE = ("cluster_id", "node_id", "members")
_NO_SECRET = (
    "no secret is set, so the restored node will accept clients without a secret or token; if "
    "the old cluster had a secret, start the node with --secret-file"
)
_SWITCHES = ("--skip-hash-check", "--mark-compacted")


class _Target(NamedTuple):
    """The member to create. `etcd_name` is None unless `metastore etcd` will run it."""

    data_dir: Path
    engine: str
    cluster_id: str
    node_id: int
    members: Sequence[str]
    etcd_name: str | None = None
    request_bytes_max: int = DEFAULT_LIMITS.size_bytes
    has_secret: bool = False
    is_insecure: bool = False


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

    Like `serve`, the command reads the directory, engine, IDs and members from METASTORE_*
    variables and the settings file, unless flags override them. With the flags of
    `etcdutl snapshot restore`, or for an etcd snapshot without any IDs and members, it creates a
    member for `metastore etcd`, by default in the directory NAME.etcd.

    Keys, their revisions and leases are restored, and each lease starts with its full time to live.
    Sessions and history are not restored. On first start, the revision jumps above any revision
    that the old cluster used, and running applications lose their locks.

    FILE can also be a snapshot from `etcdctl snapshot save`, in which case the revision and history
    are kept.
    """
    target = _target(ctx, file, {name: value for name, value in flags.items() if value})
    try:
        cluster_id = parse_cluster_id(target.cluster_id)
        identity = new_identity(
            cluster_id, target.node_id, target.engine, has_secret=target.has_secret
        )
        initial_members = initial_members_in(target.members or str(target.node_id))
    except ValueError as error:
        raise click.UsageError(f"expected {error}", ctx) from None
    _check_bump(ctx, file, bump_revision, flags["mark_compacted"])
    if flags["wal_dir"]:
        warn("--wal-dir has no effect, because the log is in --data-dir")
    options: Any = {
        "bump_revision": bump_revision or 0,
        "skip_hash_check": flags["skip_hash_check"],
    }
    backup, folder = file.absolute(), global_options(ctx).folder
    if folder is None:
        place, source = ctx.with_resource(as_owner_with_backup(target.data_dir, file))
        data_dir = place.inside
    else:
        data_dir = target.data_dir.absolute()
        trusted_paths.make_directories(folder, DIRECTORY_MODE)
        place, source = ctx.with_resource(as_owner_with_backup(folder, file))
        check_access(place.inside, writes=True)
        data_dir = place.path(data_dir)
    try:
        with progress_bar() as show:
            result = restore_backup(source, data_dir, identity, initial_members, show, **options)
    except (*OPEN_ERRORS, *DATA_ERRORS, RestoreRefused) as error:
        warn(f"nothing was restored: {error_message(error).replace(str(source), str(file))}")
        if folder is not None and (data_dir / "identity").exists():
            warn(
                "stop the applications that use the folder, stop its node, move "
                f"{target.data_dir} away, and run this command again; or restore into a new folder"
            )
        is_refused = isinstance(error, RestoreRefused) or is_damage(error)
        ctx.exit(ExitCode.FAILED if is_refused else ExitCode.UNAVAILABLE)
    _note(data_dir, "restore", backup=str(backup))
    inside = None if folder is None else place.inside
    member = f"node {target.node_id} of cluster '{target.cluster_id}'"
    contents = f"engine {target.engine}, {result.key_count} keys, revision {result.revision}"
    click.echo(f"{target.data_dir}: {member}, {contents}; {_prepare_start(inside, target)}")
    click.echo(_members_line([member.node_id for member in initial_members]))
    # A folder creates its own secret, and a store with tokens does not start without one.
    needs_secret = folder or (result.has_tokens and not target.is_insecure)
    if not (target.has_secret or needs_secret):
        warn(_NO_SECRET)
    if count := result.keys_without_lease:
        warn(f"{count} keys refer to leases that are not in {file}; they are kept without a lease")
    if result.largest_bytes > target.request_bytes_max:
        warn(_too_large_line(result.largest_bytes, target))


def _too_large_line(size_bytes: int, target: _Target) -> str:
    found = f"the largest key takes {size_bytes} bytes with its value, and can be read and deleted"
    if size_bytes > SETTING_BYTES_MAX:
        return f"{found}; it cannot be written again, because no node accepts more than 10 MiB"
    setting = "the setting request_bytes_max" if target.etcd_name is None else "--max-request-bytes"
    return f"{found}; to write it again, all members need {setting} above this size"


def _target(ctx: click.Context, file: Path, flags: Mapping[str, Any]) -> _Target:
    """Combines the flags that were given with the settings. Raises click.UsageError."""
    try:
        # A folder keeps its own settings.
        folder = global_options(ctx).folder
        sources = stored(flags.get("config"), {} if folder else os.environ)
        values, origins = parse_sources(sources)
        written = {key: raw for _, source in sources for key, raw in source.items()} | dict(flags)
        remembered = last_start(folder).settings if folder else {}
        engine = written.get("engine") or remembered.get("engine") or "memory"
        size_max = values.get("request_bytes_max", DEFAULT_LIMITS.size_bytes)
        has_secret = bool(values.get("secret_file") or global_options(ctx).secret_file)
        is_insecure = bool(values.get("insecure"))
        data_dir = flags.get("data_dir", values.get("data_dir"))
        if flags.keys() & _OF_ETCD or not written.keys() & _OF_SERVE:
            _check_etcd_is_meant(ctx, file, flags)
            return _target_for_etcd(ctx, flags, data_dir, engine)._replace(
                request_bytes_max=size_max, has_secret=has_secret, is_insecure=is_insecure
            )
        if data_dir is None:
            ctx.fail("--data-dir is required, as a flag or as a setting")
        members, node_id = written.get("members", ()), flags.get("node_id", values.get("node_id"))
        if node_id is None:
            values |= parse_sources([("flag", {"members": members})])[0] | {"data_dir": data_dir}
            node_id = resolve_own_address(Settings(**values), origins).node_id
    except NodeSettingsInvalid as error:
        raise click.UsageError(str(error), ctx) from None
    if not node_id:
        ctx.fail("--node-id is required for a node with the `join` setting")
    cluster_id = str(written.get("cluster_id", DEFAULT_CLUSTER))
    return _Target(
        data_dir, engine, cluster_id, node_id, members, None, size_max, has_secret, is_insecure
    )


def _check_etcd_is_meant(ctx: click.Context, file: Path, flags: Mapping[str, Any]) -> None:
    """Raises click.UsageError unless the file or a flag comes from etcd, because `serve` refuses
    the directory of an etcd member."""
    if not flags.keys() & _OF_ETCDUTL and _is_own_backup(file):
        ctx.fail(
            "the member to restore is not specified; pass --node-id if `metastore serve` will run "
            "it, or --name if `metastore etcd` will run it"
        )


def _is_own_backup(file: Path) -> bool:
    try:
        return is_snapshot(file)
    except OSError:  # the restore reports this error later, with the right exit code
        return False


def _target_for_etcd(
    ctx: click.Context, flags: Mapping[str, Any], data_dir: Path | None, engine: str
) -> _Target:
    if flags.keys() & _OF_SERVE:
        ctx.fail(
            "use either --name and --initial-cluster, or --cluster-id, --node-id and --members"
        )
    given = {name.replace("_", "-"): flags[name] for name in _OF_ETCD if name in flags}
    node_id, cluster_id, members = initial_members_of(given)
    name = flags.get("name", "default")
    return _Target(data_dir or Path(f"{name}.etcd"), engine, cluster_id, node_id, members, name)


def _prepare_start(folder: Path | None, target: _Target) -> str:
    """Returns how the restored node is started."""
    if folder is not None:
        remember(folder, cluster_id=target.cluster_id)
        return "it starts when an application next opens the folder"
    if target.etcd_name is None:
        return f"start it with --cluster-id {target.cluster_id} --engine {target.engine}"
    engine = "" if target.engine == "memory" else f"METASTORE_ENGINE={target.engine} "
    command = f"{engine}metastore etcd --name {target.etcd_name}"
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


@click.command(
    epilog="Exit codes: 0 recovered; 1 refused, not confirmed or failed (the last line says "
    "whether the node was recovered anyway); 3 a node is using the directory, it is not a "
    "data directory, or its engine is not installed. See "
    "docs/operations/runbooks/lost-quorum.md."
)
@click.argument("data_dir", type=TrustedPath(exists=True, file_okay=False, path_type=Path))
@click.option(
    "--node-id",
    required=True,
    type=click.IntRange(min=1),
    metavar="ID",
    help="The ID of the node that owns the directory.",
)
@click.option(
    "--force",
    is_flag=True,
    help="Recover even if other members respond, or if this node is a learner or has recorded "
    "its removal.",
)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.pass_context
def recover(ctx: click.Context, data_dir: Path, node_id: int, force: bool, yes: bool) -> None:
    """Make the node in DATA_DIR the only member of its cluster. This is the last resort when a
    majority of the disks is lost.

    \b
    metastore recover /var/lib/metastore --node-id 2

    Writes that are not on this disk are lost. All other members are removed permanently.
    Afterwards, start the node and add new members.
    """
    refuse_folder(ctx, data_dir)
    shown = data_dir
    if (folder := global_options(ctx).folder) is not None:
        data_dir = data_dir.absolute()
        data_dir = ctx.with_resource(as_owner_of_stopped_folder(folder)).path(data_dir)
    else:
        data_dir = ctx.with_resource(as_owner_of_data_directory(data_dir)).inside
    try:
        with (
            progress_bar() as show,
            open_recovery(data_dir, node_id, show, is_forced=force) as recovery,
        ):
            with show.hidden():
                _confirm_plan(recovery.plan, force=force, yes=yes)
            done = recovery.carry_out()
    except RecoveryUnfinished as error:
        fail(error)
    except OPEN_ERRORS as error:
        fail(f"nothing was changed: {error}", ExitCode.UNAVAILABLE)
    except (*DATA_ERRORS, RecoveryRefused) as error:
        fail(f"nothing was changed: {error}")
    _note(Path(data_dir), "recover")
    click.echo(
        f"{shown}: node {node_id} is the only member, {done.key_count} keys, revision "
        f"{done.revision}; the previous contents are in {shown / done.kept.name}"
    )


def _note(data_dir: Path, action: str, **fields: str) -> None:
    try:
        leave_note(data_dir, action, **fields)
    except OSError as error:
        warn(f"could not record this {action} in the node's log: {error}")


def _confirm_plan(plan: RecoveryPlan, *, force: bool, yes: bool) -> None:
    """Prints the plan, and asks whether to carry it out. Raises RecoveryRefused."""
    for sentence in plan.sentences():
        click.echo(sentence)
    running = _running_members(plan)
    if running and not force:
        raise RecoveryRefused(
            f"other nodes are still running ({', '.join(map(str, running))}); recovering "
            "now could cause a split brain. Stop them first, or use --force"
        )
    if not yes and not _is_confirmed():
        raise RecoveryRefused("not confirmed")


def _running_members(plan: RecoveryPlan) -> list[int]:
    """Prints how each of the other members answers. Returns the node ids of members with which the
    cluster may still run."""
    replies = liveness.ask(plan.others, plan.identity.cluster_id, liveness.TIMEOUT_S)
    for node_id, address, sign in replies:
        click.echo(f"node {node_id} ({address}) {sign.value}")
    return liveness.still_running(replies, len(plan.before.voter_ids))


def _is_confirmed() -> bool:
    try:
        return click.confirm("Continue?")
    except click.Abort:  # Ctrl-C, or end of file on standard input
        return False
