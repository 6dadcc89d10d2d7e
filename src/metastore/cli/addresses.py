"""Creates clients from the global options, and finds their endpoints and keys.

Options have priority over environment variables, variables over ./cluster.json, and this file over
the default. The options --cluster and --dir also have priority over variables. METASTORE_URL has
priority over the other variables.
"""

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from metastore.cli.folder import reach_folder
from metastore.client.client import Client
from metastore.client.connections.client_keys import ClientSecurity, read_security
from metastore.client.errors import InvalidRequest
from metastore.client.target import URL_VARIABLE, url_of_environment_or_none
from metastore.transport.addresses import DEFAULT_ADDRESS
from metastore.transport.encryption.tokens import Token, Url, format_url, is_url

CLUSTER_FILE = "cluster.json"


@dataclass(frozen=True, slots=True)
class ClusterFile:
    """The contents of a launcher's cluster.json: addresses by node id, and the secret file."""

    addresses: dict[int, str]
    status: dict[int, str]
    secret_file: str  # "" if the cluster has no secret


def open_client(
    ctx: click.Context,
    *,
    is_pinned: bool = False,
    endpoint: str | None = None,
) -> Client:
    """Returns a client with the global options. Raises click.UsageError for invalid addresses or
    keys."""
    endpoints = [endpoint] if endpoint else find_endpoints(ctx)
    token = _token_or_none(ctx)
    try:
        return Client(
            endpoints if token is None else format_url(token, endpoints),
            timeout_s=ctx.obj["timeout_s"],
            is_pinned=is_pinned,
            secret_file=_find_secret_file(ctx),
        )
    except InvalidRequest as error:
        raise click.UsageError(str(error), ctx) from None


def given_timeout(ctx: click.Context) -> float | None:
    """Returns the value of --timeout in seconds. Returns None if the user did not set it; then each
    call uses its own default."""
    source = ctx.find_root().get_parameter_source("timeout_s")
    is_given = source not in (None, ParameterSource.DEFAULT)
    return float(ctx.obj["timeout_s"]) if is_given else None


def find_security(ctx: click.Context) -> ClientSecurity | None:
    """Returns the keys for a connection without a Client, or None. Raises click.UsageError for
    invalid keys."""
    try:
        token = _token_or_none(ctx)
        return ClientSecurity(token) if token else read_security(_find_secret_file(ctx))
    except InvalidRequest as error:
        raise click.UsageError(str(error), ctx) from None


def _find_secret_file(ctx: click.Context) -> str:
    if given := _option(ctx, "secret_file"):
        return str(given)
    if ctx.obj["folder"] is not None:
        return reach_folder(ctx).secret_file
    cluster = read_cluster_or_none(ctx)
    return "" if cluster is None else cluster.secret_file


def _token_or_none(ctx: click.Context) -> Token | None:
    url = _url_or_none(ctx)
    return url.token if url else None


def _url_or_none(ctx: click.Context) -> Url | None:
    """Returns METASTORE_URL, unless the options name both the nodes and their secret."""
    source_of = ctx.find_root().get_parameter_source
    if source_of("endpoints") is source_of("secret_file") is ParameterSource.COMMANDLINE:
        return None
    try:
        return None if _names_a_place(ctx) else url_of_environment_or_none()
    except InvalidRequest as error:
        raise click.UsageError(str(error), ctx) from None


def _names_a_place(ctx: click.Context) -> bool:
    return ctx.obj["cluster"] is not None or ctx.obj["folder"] is not None


def _option(ctx: click.Context, name: str) -> Any:
    """Returns the value of a global option. With --cluster, --dir or METASTORE_URL, its variable
    is ignored, because it may belong to another cluster or user."""
    is_variable = ctx.find_root().get_parameter_source(name) is ParameterSource.ENVIRONMENT
    is_replaced = is_variable and (_names_a_place(ctx) or _url_or_none(ctx))
    return None if is_replaced else ctx.obj[name]


def find_endpoints(ctx: click.Context) -> list[str]:
    given = [part.strip() for text in _option(ctx, "endpoints") or () for part in text.split(",")]
    given = [part for part in given if part]
    if any(map(is_url, given)):
        text = f"put a URL into {URL_VARIABLE}, because other users can see the arguments"
        raise click.UsageError(f"--endpoints takes addresses; {text}", ctx)
    if given:
        return given
    if ctx.obj["folder"] is not None:
        reached = reach_folder(ctx)
        return [reached.address, *reached.others]
    if url := _url_or_none(ctx):
        return list(url.addresses)
    cluster = read_cluster_or_none(ctx)
    return [DEFAULT_ADDRESS] if cluster is None else list(cluster.addresses.values())


def read_cluster_or_none(ctx: click.Context) -> ClusterFile | None:
    """Returns the contents of the cluster.json that applies, or None. Raises click.UsageError if
    the file is invalid."""
    if ctx.obj["folder"] is not None:
        return None
    if ctx.obj["cluster"] is not None:
        path = Path(ctx.obj["cluster"])
        path = path / CLUSTER_FILE if path.is_dir() else path
    elif not ctx.obj["endpoints"] and not _url_or_none(ctx) and Path(CLUSTER_FILE).is_file():
        path = Path(CLUSTER_FILE)
    else:
        return None
    try:
        document = json.loads(path.read_text())
        nodes = document["nodes"]
        found = ClusterFile(
            {int(node["node_id"]): str(node["address"]) for node in nodes},
            {int(node["node_id"]): str(node["status"]) for node in nodes},
            str(document.get("secret_file", "")),
        )
    except OSError as error:
        raise click.UsageError(f"cannot read {path}: {error.strerror}", ctx) from None
    except (ValueError, KeyError, TypeError, AttributeError):
        raise click.UsageError(f"{path} is not a cluster file; give --endpoints", ctx) from None
    if not found.addresses:
        raise click.UsageError(f"{path} names no nodes; give --endpoints", ctx)
    return found
