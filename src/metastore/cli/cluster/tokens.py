"""`metastore token create`, `list` and `revoke`.

A token's key pair is generated locally, and only the public key is sent to the cluster.
"""

import os
from collections.abc import Collection, Sequence

import click
import zmq

from metastore.cli.addresses import find_endpoints, find_security, open_client
from metastore.cli.folder_node import attach_or_start_node
from metastore.cli.options import global_options
from metastore.cli.streams import echo, echo_table
from metastore.cli.terminal.printing import (
    TABLE,
    make_table,
    output_option,
    table_text,
    write_document,
)
from metastore.client.cluster.status_client import STATUS_TIMEOUT_S, ask_statuses
from metastore.client.connections.client_keys import ClientSecurity
from metastore.client.core.core_client import CoreClient
from metastore.client.errors import MetastoreError
from metastore.transport.addresses import address_for_client, folder_or_none
from metastore.transport.encryption.curve_keys import new_keys
from metastore.transport.encryption.secret import fingerprint_of
from metastore.transport.encryption.tokens import Token, format_url
from metastore.transport.protocol.auth_ops import ROOT, UserAdd, UserGrant
from metastore.transport.protocol.detailed_status import parse_statuses, without_errors

NO_SECRET = (
    "tokens require a cluster with a secret; specify its file: metastore --secret-file FILE token"
)
NO_ADDRESS = (
    "tokens are for applications that connect over the network, but this store has no address; "
    "first open its folder with the `address` setting (METASTORE_ADDRESS=HOST:PORT)"
)
OUTDATED = (
    "the nodes are rotating the secret, so a URL based on this older secret would soon stop "
    "working; use a copy of the nodes' secret file"
)
_VALID, _ENDING, _ENDED, _UNKNOWN = (
    "valid",
    "expires with the rotation",
    "expired by a rotation",
    "-",
)
_COLUMNS = ("name", "id", "read", "write", "state")


@click.group()
def token() -> None:
    """Create, list and revoke the tokens that applications connect with.

    \b
    metastore token create web --read config/ --write _jobs/ --write _locks/
    """


@token.command()
@click.argument("name")
@click.option(
    "--read",
    multiple=True,
    metavar="PREFIX",
    help='Allow reading keys with this prefix; "" means all keys. Repeatable.',
)
@click.option(
    "--write",
    multiple=True,
    metavar="PREFIX",
    help="Allow reading and writing keys with this prefix. Repeatable.",
)
@click.option("--admin", is_flag=True, help="Grant the root role, which allows everything.")
@click.pass_context
def create(
    ctx: click.Context, name: str, read: tuple[str, ...], write: tuple[str, ...], admin: bool
) -> None:
    """Create a token for the user NAME, and print its URL. The URL cannot be shown again.

    The URL is all that an application needs: pass it to Client(), or set METASTORE_URL. The given
    prefixes replace the permissions of NAME. Without prefixes, an existing user gets an additional
    token.

    For etcd clients and the dashboard, the token is the password of NAME. With --admin, it can also
    manage etcd users.

    \b
    metastore token create web --read config/ --write _jobs/ --write _locks/
    """
    own_address = ""
    if global_options(ctx).folder is not None and not (
        own_address := attach_or_start_node(ctx).address
    ):
        raise click.UsageError(NO_ADDRESS, ctx)
    security = find_security(ctx)
    if security is None:
        raise click.UsageError(NO_SECRET, ctx)
    if admin and (read or write):
        raise click.UsageError(
            "--admin allows all keys, so it cannot be combined with --read or --write", ctx
        )
    keys = new_keys()
    cluster_keys = tuple(curve.server_key for curve in reversed(security.curves()))
    with open_client(ctx, CoreClient) as client:
        nodes = client.admin.known_nodes()
        addresses = [
            own_address if folder_or_none(node.client) else address_for_client(node.client)
            for node in nodes
            if node.client
        ]
        fingerprints = [*map(fingerprint_of, cluster_keys)]
        if _state_of(fingerprints, _secrets_of_nodes(client, security)) in (_ENDING, _ENDED):
            raise MetastoreError(OUTDATED)
        if admin:
            _make_admin(client, name)
        client.admin.token_add(
            name,
            keys.public,
            read=map(os.fsencode, read),
            write=map(os.fsencode, write),
            fingerprints=fingerprints,
        )
    echo(format_url(Token(keys, cluster_keys), addresses or find_endpoints(ctx)))


def _secrets_of_nodes(client: CoreClient, security: ClientSecurity | None) -> list[Sequence[str]]:
    """Returns the fingerprints in the secret file of each node that answers, the newest last."""
    addresses = [node.status for node in client.admin.known_nodes()]
    replies = ask_statuses(zmq.Context.instance(), addresses, STATUS_TIMEOUT_S, security)
    statuses = without_errors(parse_statuses(replies))
    return [status.secrets for status in statuses.values() if status.secrets]


def _state_of(fingerprints: Collection[str], files: Collection[Sequence[str]]) -> str:
    """Returns whether a URL with these secrets works with the secret files of the nodes."""
    if not fingerprints or not files:
        return _UNKNOWN
    if any(set(fingerprints).isdisjoint(file) for file in files):
        return _ENDED
    return _VALID if all(file[-1] in fingerprints for file in files) else _ENDING


def _make_admin(client: CoreClient, name: str) -> None:
    """Gives the role root to a user. Creates the user, without a password, if necessary."""
    client.batch([UserAdd(name, b"")], return_errors=True)  # the user may already exist
    client.batch([UserGrant(name, ROOT)])


@token.command("list")
@output_option
@click.pass_context
def list_(ctx: click.Context, output: str) -> None:
    """List each token's user, ID and permissions. Newer tokens have higher IDs.

    The state column marks tokens that predate a rotation of the secret. Revoke those tokens.

    \b
    metastore token list
    """
    with open_client(ctx, CoreClient) as client:
        found = client.admin.tokens()
        files = _secrets_of_nodes(client, find_security(ctx))
    rows = [
        (t.user, t.id, [*map(str, t.read)], [*map(str, t.write)], _state_of(t.fingerprints, files))
        for t in found
    ]
    if output == TABLE:
        cells = [(*row[:2], *(" ".join(keys) or "-" for keys in row[2:4]), row[4]) for row in rows]
        echo_table(table_text(make_table(_COLUMNS, cells, wraps=True)))
        return
    write_document([dict(zip(_COLUMNS, row, strict=True)) for row in rows], output)


@token.command()
@click.argument("name")
@click.argument("token_id", metavar="[ID]", type=click.IntRange(min=1), required=False)
@click.pass_context
def revoke(ctx: click.Context, name: str, token_id: int | None) -> None:
    """Revoke all tokens of the user NAME, or only the token with the given ID.

    Open connections and watches lose their access, too.

    \b
    metastore token revoke web
    """
    with open_client(ctx, CoreClient) as client:
        for revoked in client.admin.token_revoke(name, token_id):
            echo(f"revoked token {revoked.id} of {revoked.user}")
