"""`metastore etcd` accepts the flags of etcd, so that it can replace etcd in a script.

etcd_flags.py parses the flags, and etcd_mapping.py converts them. This module finds the ids of the
node and the cluster, in the data directory or at a running cluster.
"""

import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import click

from metastore.base.etcd_options import ETCD_VERSION
from metastore.cli.etcd.etcd_flags import (
    PEER_CERTIFICATES,
    REFUSED,
    USED,
    USED_SWITCHES,
    WITHOUT_EFFECT,
    read_flags,
)
from metastore.cli.etcd.etcd_mapping import MemberLayout, data_dir, layout_of, node_arguments
from metastore.cli.terminal.forwarding import (
    FORWARDED,
    ForwardingCommand,
    forwarded_argument,
)
from metastore.client.client import Client
from metastore.client.errors import Unavailable

ASK_S = 15.0
STATUS_S = 3.0  # a member that is down delays the start by this time
_NEEDS_TOKENS = (
    "with METASTORE_SECRET_FILE, clients need a token (`metastore token create`), a password or a "
    "certificate, unless METASTORE_ETCD_INSECURE_ANONYMOUS is true"
)


class MemberIds(NamedTuple):
    node_id: int
    cluster_id: int | str


def _flags() -> Iterable[tuple[str, str]]:
    for name, default in USED.items():
        yield f"--{name}", f"As in etcd.  [default: {default or 'empty'}]"
    for name in USED_SWITCHES:
        yield f"--{name}", "As in etcd.  [default: false]"


@click.command(cls=ForwardingCommand, flags=_flags, context_settings=FORWARDED)
@forwarded_argument()
@click.pass_context
def etcd(ctx: click.Context, arguments: tuple[str, ...]) -> None:
    """Run a node in the place of an etcd, with the flags and the ETCD_* variables of etcd.

    \b
    metastore etcd --name n1 --data-dir ./n1 \\
        --listen-client-urls http://127.0.0.1:2379 \\
        --advertise-client-urls http://127.0.0.1:2379
    """
    if arguments and arguments[0].lstrip("-") in ("h", "help"):
        click.echo(_help())
        return
    if arguments and arguments[0].lstrip("-") == "version":
        from metastore import __version__

        version = os.environ.get("METASTORE_ETCD_VERSION") or ETCD_VERSION
        click.echo(f"etcd Version: {version}\nmetastore Version: {__version__}")
        return
    from metastore.node.process import main

    flags = read_flags(arguments, os.environ)
    layout = layout_of(flags)
    directory = Path(data_dir(flags))
    secret_file = os.environ.get("METASTORE_SECRET_FILE") or None
    command = [*node_arguments(flags, layout, *_member_ids(layout, directory, secret_file))]
    flags.remarks += _replaced_variables(command, os.environ)
    if secret_file and not flags["trusted-ca-file"]:
        flags.remarks.append(_NEEDS_TOKENS)
    for remark in flags.remarks:
        click.echo(f"metastore etcd: {remark}", err=True)
    ctx.exit(main(command) or 0)


def _replaced_variables(command: Sequence[str], environ: Mapping[str, str]) -> Iterator[str]:
    """Yields a remark for each METASTORE_* variable without an effect, because a flag of etcd
    determines the same setting."""
    for option in dict.fromkeys(part for part in command if part.startswith("--")):
        variable = f"METASTORE_{option[2:].replace('-', '_').upper()}"
        if environ.get(variable):
            yield f"{variable} has no effect: the value follows from etcd's flags"


def _member_ids(layout: MemberLayout, directory: Path, secret_file: str | None) -> MemberIds:
    """Returns the ids of the node and the cluster. If the node was started before, these are the
    ids of its last start. As in etcd, the flags about the cluster apply only at the first start."""
    from metastore.node.storage.identity import IDENTITY_FILE, DataDirectoryForeign, read_identity

    file = directory / IDENTITY_FILE
    if file.exists():
        try:
            identity = read_identity(file)
        except (OSError, DataDirectoryForeign) as error:
            raise click.UsageError(f"--data-dir {directory}: {error}") from None
        return MemberIds(identity.node_id, identity.cluster_id)
    if layout.is_new:
        return MemberIds(layout.node_id(layout.name), layout.cluster_name)
    return _ask_the_cluster(layout, secret_file)


def _ask_the_cluster(layout: MemberLayout, secret_file: str | None) -> MemberIds:
    if not layout.others:
        raise click.UsageError(
            "--initial-cluster-state existing: --initial-cluster names no other member"
        )
    endpoints = [str(place.addresses) for place in layout.others]
    try:
        with Client(endpoints, timeout_s=ASK_S, secret_file=secret_file) as client:
            client.admin.known_nodes()  # waits for a member that is still starting
            # Without a secret, only the status sockets show the members that were added.
            answers = client.admin.status(timeout_s=STATUS_S).values()
    except Unavailable as error:
        raise click.UsageError(f"no member of --initial-cluster answers: {error}") from None
    newest = max(answers, key=lambda answer: (not answer.error, answer.applied)).details
    if newest is None:
        raise click.UsageError("no member of --initial-cluster answers at its peer port + 6000")
    peer = layout.own.address("peer")
    for member in newest["members"]:
        if member["peer"] == peer:
            return MemberIds(member["node_id"], newest["cluster_id"])
    raise click.UsageError(
        f"the cluster has no member at {layout.peer_urls}: add it first (`etcdctl member add`)"
    )


def _help() -> str:
    return "\n".join((_HELP, *_described(), "", _AFTERWARDS))


def _described() -> Sequence[str]:
    lines = [f"  --{name} {default!r}" for name, default in USED.items()]
    lines += [f"  --{name} 'false'" for name in USED_SWITCHES]
    lines += [
        "",
        "Accepted, and without an effect that clients could see:",
        "  " + ", ".join(WITHOUT_EFFECT),
    ]
    lines += ["", "Refused, unless METASTORE_SECRET_FILE encrypts the traffic between nodes:"]
    lines += ["  " + ", ".join(("https peer URLs", *PEER_CERTIFICATES))]
    lines += ["", "Refused, except with the default of etcd:"]
    return [*lines, *(f"  --{name} {one.default!r}: {one.advice}" for name, one in REFUSED.items())]


_HELP = """Usage: metastore etcd [flags]

Starts a node and its gateway where a script would start etcd. Every flag may also be given as a
variable: ETCD_NAME for --name. --config-file FILE reads all of them from etcd's YAML file.
Nodes reach each other at the port of the peer URL and at three more
above it (+3000, +6000, +9000): registration, status, snapshots. With METASTORE_SECRET_FILE, these
ports are encrypted, and +3000 also serves the clients of MetaStore.

Example:
  metastore etcd --name n1 --data-dir ./n1 \\
    --listen-client-urls http://127.0.0.1:2379 \\
    --advertise-client-urls http://127.0.0.1:2379

Flags, with their defaults (those of etcd 3.5 also with experimental- before the name):"""
_AFTERWARDS = """The node's own settings that have no flag of etcd's are taken from METASTORE_*
variables, as with `metastore serve`: METASTORE_ENGINE=rocksdb, METASTORE_SECRET_FILE=…"""
