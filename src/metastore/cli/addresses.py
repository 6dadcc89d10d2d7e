"""Creates clients from the global options, and resolves their endpoints and keys.

Options take precedence over environment variables, then ./cluster.json, then the default. --cluster
and --dir also override the variables, and METASTORE_URL overrides the other variables.
"""

import json
import os
import shlex
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import click
from click.core import ParameterSource

from metastore.base.trusted_paths import read_text
from metastore.cli.folder_node import attach_or_start_node
from metastore.cli.options import given_globals, global_options
from metastore.client.connections.client_keys import ClientSecurity, read_security
from metastore.client.core.core_client import CoreClient
from metastore.client.core.target import (
    URL_VARIABLE,
    Target,
    parse_endpoints,
    url_of_environment_or_none,
)
from metastore.client.errors import InvalidRequest
from metastore.transport.addresses import DEFAULT_ADDRESS, folder_endpoint
from metastore.transport.encryption.secret import read_secret_file
from metastore.transport.encryption.tokens import Token, format_url, is_url
from metastore.transport.errors import SecretFileInvalid

CLUSTER_FILE = "cluster.json"


@dataclass(frozen=True, slots=True)
class ClusterFile:
    """The contents of a launcher's cluster.json: addresses by node id, and the secret file."""

    addresses: dict[int, str]
    status: dict[int, str]
    secret_file: str  # "" if the cluster has no secret


@dataclass(frozen=True, slots=True)
class _Sources:
    """The options and variables that apply. A token takes precedence over a secret file.

    If `endpoints` or `secret_file` is empty, the folder or the cluster file provides it. They are
    used only then, because that can start a node, or fail."""

    endpoints: list[str]
    secret_file: str
    token: Token | None = None
    folder: Path | None = None
    cluster_file: Path | None = None


def _resolve(ctx: click.Context) -> _Sources:
    """Chooses the sources, in the order of precedence. Raises click.UsageError."""
    options, given = global_options(ctx), given_globals(ctx)
    parts = (part.strip() for text in options.endpoints for part in text.split(","))
    with_variables = _Sources([part for part in parts if part], options.secret_file or "")
    # With --dir, --cluster or METASTORE_URL, a variable may belong to another cluster or user.
    flags = _Sources(
        endpoints=with_variables.endpoints if "--endpoints" in given else [],
        secret_file=with_variables.secret_file if "--secret-file" in given else "",
    )
    if "--endpoints" in given and not flags.endpoints:  # often an unset shell variable
        ctx.fail("--endpoints is empty")
    if options.folder is not None:
        return replace(flags, folder=options.folder)
    if options.cluster is not None:
        path = Path(options.cluster)
        return replace(flags, cluster_file=path / CLUSTER_FILE if path.is_dir() else path)
    if "--endpoints" in given and "--secret-file" in given:
        return flags
    try:
        url = url_of_environment_or_none()
    except InvalidRequest as error:
        raise click.UsageError(str(error), ctx) from None
    if url is not None:
        return replace(flags, endpoints=flags.endpoints or list(url.addresses), token=url.token)
    # Path.is_file can raise an error if this user cannot search the working directory.
    if not options.endpoints and os.path.isfile(CLUSTER_FILE):
        return replace(with_variables, cluster_file=Path(CLUSTER_FILE))
    return with_variables


def open_client[Kind: CoreClient](
    ctx: click.Context, kind: type[Kind], *, is_pinned: bool = False, endpoint: str | None = None
) -> Kind:
    """Returns a client with the global options. Raises click.UsageError for invalid addresses or
    keys. A command starts faster if it imports only CoreClient, and not Client."""
    endpoints = [endpoint] if endpoint else find_endpoints(ctx)
    token = _resolve(ctx).token
    try:
        target: str | Target
        if token is None:
            target = Target(client_sockets(ctx, endpoints), read_security(_find_secret_file(ctx)))
        else:
            target = format_url(token, endpoints)
        return kind(target, timeout_s=global_options(ctx).timeout_s, is_pinned=is_pinned)
    except InvalidRequest as error:
        raise click.UsageError(str(error), ctx) from None


def client_sockets(ctx: click.Context, addresses: Sequence[str]) -> list[str]:
    """Returns the sockets of the nodes at these addresses. The address of the node of --dir is the
    path of its folder. Raises InvalidRequest."""
    folder = global_options(ctx).folder
    if folder is not None and list(addresses) == [str(folder)]:
        return [folder_endpoint(folder)]
    return parse_endpoints(addresses)


def command_for_same_store(ctx: click.Context) -> str:
    """Returns `metastore` with the options that have selected the store, for use in advice."""
    options, words = global_options(ctx), ["metastore"]
    for name, flag, value in (
        ("folder", "--dir", options.folder),
        ("cluster", "--cluster", options.cluster),
        ("endpoints", "--endpoints", ",".join(options.endpoints)),
        ("secret_file", "--secret-file", options.secret_file),
    ):
        if ctx.find_root().get_parameter_source(name) is ParameterSource.COMMANDLINE:
            words += [flag, str(value)]
    return shlex.join(words)


def find_security(ctx: click.Context) -> ClientSecurity | None:
    """Returns the keys for a connection without a Client, or None. Raises click.UsageError for
    invalid keys."""
    try:
        token = _resolve(ctx).token
        return ClientSecurity(token) if token else read_security(_find_secret_file(ctx))
    except InvalidRequest as error:
        raise click.UsageError(str(error), ctx) from None


def _find_secret_file(ctx: click.Context) -> str:
    sources = _resolve(ctx)
    if sources.secret_file:
        return sources.secret_file
    if sources.folder is not None:
        reached = attach_or_start_node(ctx)
        try:
            if reached.is_running and reached.secret_file:
                read_secret_file(reached.secret_file)
        except SecretFileInvalid:
            # The folder's local node accepts requests without the secret, and forwards them to the
            # other members.
            return ""
        return reached.secret_file
    cluster = read_cluster_or_none(ctx)
    return "" if cluster is None else cluster.secret_file


def find_endpoints(ctx: click.Context) -> list[str]:
    """Returns the addresses of the nodes. Raises click.UsageError."""
    sources = _resolve(ctx)
    if any(map(is_url, sources.endpoints)):
        text = f"pass a URL in {URL_VARIABLE}, because other users can see command-line arguments"
        raise click.UsageError(f"--endpoints takes addresses; {text}", ctx)
    if sources.endpoints:
        return sources.endpoints
    if sources.folder is not None:
        return attach_or_start_node(ctx).endpoints
    cluster = read_cluster_or_none(ctx)
    return [DEFAULT_ADDRESS] if cluster is None else list(cluster.addresses.values())


def read_cluster_or_none(ctx: click.Context) -> ClusterFile | None:
    """Returns the contents of the cluster.json that applies, or None. Raises click.UsageError if
    the file is invalid."""
    if (path := _resolve(ctx).cluster_file) is None:
        return None
    try:
        document = json.loads(read_text(path))
        nodes = document["nodes"]
        found = ClusterFile(
            {int(node["node_id"]): str(node["address"]) for node in nodes},
            {int(node["node_id"]): str(node["status"]) for node in nodes},
            str(document.get("secret_file", "")),
        )
    except OSError as error:
        raise click.UsageError(f"cannot read {path}: {error.strerror}", ctx) from None
    except ValueError, KeyError, TypeError, AttributeError, OverflowError, RecursionError:
        raise click.UsageError(f"{path} is not a cluster file; use --endpoints", ctx) from None
    if not found.addresses:
        raise click.UsageError(f"{path} lists no nodes; use --endpoints", ctx)
    return found
