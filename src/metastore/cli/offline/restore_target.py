"""Decides which member `metastore restore` creates.

The member is described either as for `metastore serve`, or with the flags of etcdutl. A --dir
folder is a case of `serve`, because `use_folder` provides defaults for --data-dir and --node-id.
"""

import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import click

from metastore.cli.etcd.etcd_mapping import initial_members_of
from metastore.cli.folder import last_start
from metastore.cli.options import global_options
from metastore.engines.snapshots.snapshot_format import is_snapshot
from metastore.node.settings.checks import resolve_own_address
from metastore.node.settings.schema import NodeSettingsInvalid, Settings
from metastore.node.settings.sources import parse_sources, stored
from metastore.node.settings.values import DEFAULT_CLUSTER
from metastore.transport.limits import DEFAULT_LIMITS

_OF_ETCD = ("name", "initial_cluster", "initial_cluster_token", "initial_advertise_peer_urls")
_OF_ETCDUTL = (*_OF_ETCD, "skip_hash_check", "mark_compacted", "wal_dir", "initial_memory_map_size")
_OF_SERVE = ("cluster_id", "node_id", "members")


class NewMember(NamedTuple):
    """The member to create. `etcd_name` is None unless `metastore etcd` will run it."""

    data_dir: Path
    cluster_id: str
    node_id: int
    members: Sequence[str]
    etcd_name: str | None = None


class RestoreTarget(NamedTuple):
    """The member to create, and the settings with which it will run."""

    member: NewMember
    engine: str
    request_bytes_max: int
    has_secret: bool
    is_insecure: bool


class _Stored(NamedTuple):
    """The settings from variables and the settings file, by name."""

    unparsed: dict[str, Any]
    values: dict[str, Any]
    origins: dict[str, str]


def find_target(ctx: click.Context, file: Path, flags: Mapping[str, Any]) -> RestoreTarget:
    """Combines the flags that were given with the settings. Raises click.UsageError."""
    options = global_options(ctx)
    try:
        # A folder keeps its own settings.
        settings = _read_settings(flags.get("config"), {} if options.folder else os.environ)
        remembered = last_start(options.folder).settings if options.folder else {}
        written = {**settings.unparsed, **flags}
        if written.keys() & _OF_SERVE and not flags.keys() & _OF_ETCD:
            member = _member_for_serve(ctx, flags, settings)
        else:
            _check_etcd_is_meant(ctx, file, flags)
            member = _member_for_etcd(ctx, flags, settings)
    except NodeSettingsInvalid as error:
        raise click.UsageError(str(error), ctx) from None
    return RestoreTarget(
        member=member,
        engine=written.get("engine") or remembered.get("engine") or "memory",
        request_bytes_max=settings.values.get("request_bytes_max", DEFAULT_LIMITS.size_bytes),
        has_secret=bool(settings.values.get("secret_file") or options.secret_file),
        is_insecure=bool(settings.values.get("insecure")),
    )


def _read_settings(config: str | None, environ: Mapping[str, str]) -> _Stored:
    sources = stored(config, environ)
    values, origins = parse_sources(sources)
    unparsed = {name: raw for _, source in sources for name, raw in source.items()}
    return _Stored(unparsed, values, origins)


def _member_for_serve(ctx: click.Context, flags: Mapping[str, Any], settings: _Stored) -> NewMember:
    data_dir = flags.get("data_dir", settings.values.get("data_dir"))
    if data_dir is None:
        ctx.fail("--data-dir is required, as a flag or as a setting")
    # Not the setting: if only this node is restored, it would wait for a majority forever.
    members = flags.get("members", ())
    node_id = flags.get("node_id", settings.values.get("node_id"))
    if node_id is None:
        # As `serve` does, derive the ID from this machine's address among the members.
        listed = members or settings.unparsed.get("members", ())
        parsed_members, _ = parse_sources([("flag", {"members": listed})])
        values = settings.values | parsed_members | {"data_dir": data_dir}
        node_id = resolve_own_address(Settings(**values), settings.origins).node_id
    if not node_id:
        ctx.fail("--node-id is required for a node with the `join` setting")
    cluster_id = str(flags.get("cluster_id", settings.unparsed.get("cluster_id", DEFAULT_CLUSTER)))
    return NewMember(data_dir=data_dir, cluster_id=cluster_id, node_id=node_id, members=members)


def _member_for_etcd(ctx: click.Context, flags: Mapping[str, Any], settings: _Stored) -> NewMember:
    if flags.keys() & _OF_SERVE:
        ctx.fail(
            "use either --name and --initial-cluster, or --cluster-id, --node-id and --members"
        )
    given = {name.replace("_", "-"): flags[name] for name in _OF_ETCD if name in flags}
    node_id, cluster_id, members = initial_members_of(given)
    name = flags.get("name", "default")
    data_dir = flags.get("data_dir", settings.values.get("data_dir")) or Path(f"{name}.etcd")
    return NewMember(
        data_dir=data_dir, cluster_id=cluster_id, node_id=node_id, members=members, etcd_name=name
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
