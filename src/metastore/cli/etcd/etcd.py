"""`metastore etcd` accepts etcd's flags, so that it can replace etcd in a script.

etcd_flags.py parses the flags, and etcd_mapping.py converts them. This module determines the node
and cluster IDs, from the data directory or from a running cluster.
"""

import os
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

import click

from metastore import __version__
from metastore.base.etcd_options import ETCD_VERSION
from metastore.cli.etcd.etcd_flags import (
    WITHOUT_EFFECT,
    options,
    read_flags,
    stable_name,
)
from metastore.cli.etcd.etcd_mapping import MemberLayout, data_dir, layout_of, node_settings
from metastore.cli.options import global_options, with_secret_file
from metastore.cli.streams import echo
from metastore.client.client import Client
from metastore.client.errors import Unavailable
from metastore.engines.contract import FromLaterRelease
from metastore.node import process
from metastore.node.storage.identity import IDENTITY_FILE, DataDirectoryForeign, read_identity
from metastore.transport.protocol.detailed_status import DetailedStatus

ASK_S = 15.0
STATUS_S = 3.0  # timeout of a status request; an unreachable member delays startup this long
_NEEDS_TOKENS = (
    "with a secret file, clients need a token (`metastore token create`), a password or a "
    "certificate, unless METASTORE_ETCD_INSECURE_ANONYMOUS is true"
)


class MemberIds(NamedTuple):
    node_id: int
    cluster_id: int | str


def _print_version(ctx: click.Context, _: click.Parameter, is_given: bool) -> None:
    if is_given and not ctx.resilient_parsing:
        version = os.environ.get("METASTORE_ETCD_VERSION") or ETCD_VERSION
        echo(f"etcd Version: {version}\nmetastore Version: {__version__}")
        ctx.exit()


@click.command(
    params=options(),
    context_settings={
        "help_option_names": ["-h", "-help", "--help"],
        "token_normalize_func": stable_name,
    },
    epilog=f"Ignored with a warning: {', '.join(WITHOUT_EFFECT)}.\n\nhttps peer URLs are "
    "rejected, unless METASTORE_SECRET_FILE encrypts the traffic between nodes.",
)
@click.option(
    "--version",
    "-version",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=_print_version,
    help="Show the etcd version that the gateway reports, and exit.",
)
@click.pass_context
def etcd(ctx: click.Context, /, **given: tuple[str, ...]) -> None:
    """Run a node and its gateway as a drop-in replacement for etcd, using etcd's flags.

    \b
    metastore etcd --name n1 --data-dir ./n1 \\
        --listen-client-urls http://127.0.0.1:2379 \\
        --advertise-client-urls http://127.0.0.1:2379

    Every flag can also be set as an environment variable, such as ETCD_NAME for --name. The
    experimental- prefix from etcd 3.5 is accepted. Settings that have no etcd flag come from
    METASTORE_* variables, as with `metastore serve`; for example, METASTORE_ENGINE=rocksdb.

    Nodes communicate on the peer URL's port and on three ports above it: +3000 for registration,
    +6000 for status, and +9000 for snapshots. With METASTORE_SECRET_FILE, these ports are
    encrypted, and +3000 also serves MetaStore clients. `metastore --secret-file FILE etcd` has the
    same effect.
    """
    secret_file = global_options(ctx).secret_file
    flags = read_flags(given, os.environ | {"METASTORE_SECRET_FILE": secret_file or ""})
    directory = Path(data_dir(flags))
    layout = layout_of(flags, has_data=(directory / IDENTITY_FILE).exists())
    settings = node_settings(flags, layout, *_member_ids(layout, directory, secret_file))
    flags.warnings += _replaced_variables(settings, os.environ)
    if secret_file and not flags["trusted-ca-file"]:
        flags.warnings.append(_NEEDS_TOKENS)
    for warning in flags.warnings:
        echo(f"metastore etcd: {warning}", err=True)
    ctx.exit(process.run(with_secret_file(ctx, settings)))


def _replaced_variables(settings: Iterable[str], environ: Mapping[str, str]) -> Iterator[str]:
    """Yields a warning for each METASTORE_* variable without an effect, because a flag of etcd
    determines the same setting."""
    for name in settings:
        variable = f"METASTORE_{name.upper()}"
        if environ.get(variable):
            yield f"{variable} has no effect: its value is derived from etcd's flags"


def _member_ids(layout: MemberLayout, directory: Path, secret_file: str | None) -> MemberIds:
    """Returns the ids of the node and the cluster. If the node was started before, these are the
    ids of its last start. As in etcd, the flags about the cluster apply only at the first start."""
    file = directory / IDENTITY_FILE
    if file.exists():
        try:
            identity = read_identity(file)
        except (OSError, DataDirectoryForeign, FromLaterRelease) as error:
            raise click.UsageError(f"--data-dir {directory}: {error}") from None
        return MemberIds(identity.node_id, identity.cluster_id)
    if layout.is_new:
        return MemberIds(layout.node_id(layout.name), layout.cluster_name)
    return _ask_the_cluster(layout, secret_file)


def _ask_the_cluster(layout: MemberLayout, secret_file: str | None) -> MemberIds:
    if not layout.others:
        raise click.UsageError(
            "--initial-cluster-state existing: --initial-cluster lists no other member"
        )
    endpoints = [str(peer.addresses) for peer in layout.others]
    try:
        with Client(endpoints, timeout_s=ASK_S, secret_file=secret_file) as client:
            client.admin.known_nodes()  # blocks until a member replies, in case all are starting
            # Without a secret, only the status sockets show the members that were added.
            replies = client.admin.status(timeout_s=STATUS_S).values()
    except Unavailable as error:
        raise click.UsageError(f"no member of --initial-cluster responded: {error}") from None
    newest = max(replies, key=lambda reply: (not reply.error, reply.applied)).details
    if newest is None:
        raise click.UsageError("no member of --initial-cluster responded at its peer port + 6000")
    peer = layout.own.address("peer")
    status = DetailedStatus.from_dict(newest)
    for member in status.members:
        if member.peer == peer:
            return MemberIds(member.node_id, status.cluster_id)
    raise click.UsageError(
        f"the cluster has no member at {layout.peer_urls}: add it first (`etcdctl member add`)"
    )
