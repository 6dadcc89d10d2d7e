"""Creates clients from the global options, and resolves their endpoints and keys.

Options take precedence over environment variables, then ./cluster.json, then the default. --cluster
and --dir also override the variables, and METASTORE_URL overrides the other variables.
"""

import json
import shlex
import threading
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import click
from click.core import ParameterSource

from metastore.base.trusted_paths import read_bytes
from metastore.cli.exit_codes import warn
from metastore.cli.folder import (
    POLL_INTERVAL_S,
    check_access,
    existing_folder,
    last_start,
    node_process_hint,
)
from metastore.cli.options import ReachedFolder, global_options
from metastore.client.client import Client
from metastore.client.connections.client_keys import ClientSecurity, read_security
from metastore.client.errors import InvalidRequest, NodeStopped
from metastore.client.target import (
    URL_VARIABLE,
    Target,
    parse_endpoints,
    url_of_environment_or_none,
)
from metastore.embedded import control_socket, files
from metastore.embedded.attachment import START_S_MAX, Attachment
from metastore.transport.addresses import DEFAULT_ADDRESS, folder_endpoint
from metastore.transport.encryption.secret import read_secret_file
from metastore.transport.encryption.tokens import Token, Url, format_url, is_url
from metastore.transport.errors import SecretFileInvalid
from metastore.transport.protocol.detailed_status import DetailedStatus

NOTICE_AFTER_S = 5.0  # print a notice after waiting this long for the --dir folder's node
# By default, `status` and `doctor` wait this long if the --dir folder's node is unresponsive.
DIAGNOSIS_S = 3.0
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
        target: str | Target
        if token is None:
            target = Target(client_sockets(ctx, endpoints), read_security(_find_secret_file(ctx)))
        else:
            target = format_url(token, endpoints)
        return Client(target, timeout_s=global_options(ctx).timeout_s, is_pinned=is_pinned)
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


def given_timeout(ctx: click.Context) -> float | None:
    """Returns --timeout in seconds, or None if it was not given, in which case each call uses its
    own default."""
    source = ctx.find_root().get_parameter_source("timeout_s")
    is_given = source not in (None, ParameterSource.DEFAULT)
    return global_options(ctx).timeout_s if is_given else None


def find_security(ctx: click.Context) -> ClientSecurity | None:
    """Returns the keys for a connection without a Client, or None. Raises click.UsageError for
    invalid keys."""
    try:
        token = _token_or_none(ctx)
        return ClientSecurity(token) if token else read_security(_find_secret_file(ctx))
    except InvalidRequest as error:
        raise click.UsageError(str(error), ctx) from None


def _find_secret_file(ctx: click.Context) -> str:
    given = global_options(ctx).secret_file
    if given and not _is_ignored(ctx, "secret_file"):
        return given
    if global_options(ctx).folder is not None:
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


def _token_or_none(ctx: click.Context) -> Token | None:
    url = _url_or_none(ctx)
    return url.token if url else None


def _url_or_none(ctx: click.Context) -> Url | None:
    """Returns METASTORE_URL, unless the options name both the nodes and their secret."""
    source_of = ctx.find_root().get_parameter_source
    if source_of("endpoints") is source_of("secret_file") is ParameterSource.COMMANDLINE:
        return None
    try:
        return None if _names_a_store(ctx) else url_of_environment_or_none()
    except InvalidRequest as error:
        raise click.UsageError(str(error), ctx) from None


def _names_a_store(ctx: click.Context) -> bool:
    options = global_options(ctx)
    return options.cluster is not None or options.folder is not None


def _is_ignored(ctx: click.Context, name: str) -> bool:
    """Returns whether a global option comes from a variable that does not apply. With --cluster,
    --dir or METASTORE_URL, the variable may belong to another cluster or user."""
    is_variable = ctx.find_root().get_parameter_source(name) is ParameterSource.ENVIRONMENT
    return is_variable and (_names_a_store(ctx) or _url_or_none(ctx) is not None)


def find_endpoints(ctx: click.Context) -> list[str]:
    texts = () if _is_ignored(ctx, "endpoints") else global_options(ctx).endpoints
    given = [part.strip() for text in texts for part in text.split(",")]
    given = [part for part in given if part]
    if any(map(is_url, given)):
        text = f"pass a URL in {URL_VARIABLE}, because other users can see command-line arguments"
        raise click.UsageError(f"--endpoints takes addresses; {text}", ctx)
    if given:
        return given
    if global_options(ctx).folder is not None:
        return attach_or_start_node(ctx).endpoints
    if url := _url_or_none(ctx):
        return list(url.addresses)
    cluster = read_cluster_or_none(ctx)
    return [DEFAULT_ADDRESS] if cluster is None else list(cluster.addresses.values())


def read_cluster_or_none(ctx: click.Context) -> ClusterFile | None:
    """Returns the contents of the cluster.json that applies, or None. Raises click.UsageError if
    the file is invalid."""
    options = global_options(ctx)
    if options.folder is not None:
        return None
    if options.cluster is not None:
        path = Path(options.cluster)
        path = path / CLUSTER_FILE if path.is_dir() else path
    elif not options.endpoints and not _url_or_none(ctx) and Path(CLUSTER_FILE).is_file():
        path = Path(CLUSTER_FILE)
    else:
        return None
    try:
        document = json.loads(read_bytes(path))
        nodes = document["nodes"]
        found = ClusterFile(
            {int(node["node_id"]): str(node["address"]) for node in nodes},
            {int(node["node_id"]): str(node["status"]) for node in nodes},
            str(document.get("secret_file", "")),
        )
    except OSError as error:
        raise click.UsageError(f"cannot read {path}: {error.strerror}", ctx) from None
    except (ValueError, KeyError, TypeError, AttributeError):
        raise click.UsageError(f"{path} is not a cluster file; use --endpoints", ctx) from None
    if not found.addresses:
        raise click.UsageError(f"{path} lists no nodes; use --endpoints", ctx)
    return found


def attach_or_start_node(ctx: click.Context) -> ReachedFolder:
    """Returns how to reach the folder's node.

    A single-node store is started for the duration of the command. A stopped cluster member is not
    started, and the result then points to the other members.
    """
    options = global_options(ctx)
    if options.reached is not None:
        return options.reached
    folder = existing_folder(ctx)
    check_access(folder)
    last = last_start(folder)
    if (connection := control_socket.connect_or_none(folder)) is not None:
        connection.close()
    if connection is None and last.others and not (folder / files.REFUSAL).exists():
        addresses = [last.address, *last.others]
        options.reached = ReachedFolder(False, addresses, last.address, last.secret_file)
        return options.reached
    wait_s = given_timeout(ctx)
    if wait_s is None and connection is not None and ctx.info_name in ("status", "doctor"):
        wait_s = DIAGNOSIS_S
    attachment = _attach(folder, wait_s)
    ctx.find_root().call_on_close(attachment.close)
    # The node names its members. The listed addresses can belong to another store.
    options.reached = ReachedFolder(
        True, [str(folder)], attachment.address, attachment.secret_file, attachment.failure
    )
    if not last.others and ctx.info_name in ("status", "doctor", "ready"):
        if connection is None:
            warn("the node was not running, so this command started it")
        _wait_until_ready(folder, options.timeout_s)
    return options.reached


def _attach(folder: Path, wait_s: float | None) -> Attachment:
    """Raises the errors of Attachment. After a timeout, the error names the node's process."""
    text = f"waiting for the node for {folder}, which may be starting, paused or hanging"
    notice = threading.Timer(NOTICE_AFTER_S, warn, [text])
    notice.daemon = True
    notice.start()
    deadline = time.monotonic() + (wait_s or START_S_MAX)

    def on_loading(line: str) -> None:
        notice.cancel()
        warn(line)

    try:
        # A command often runs in a container of its own, whose end would also end a new node.
        return Attachment(folder, {}, may_replace=False, wait_s=wait_s, notify=on_loading)
    except NodeStopped as error:
        if time.monotonic() < deadline:
            raise
        raise NodeStopped(f"{error}{node_process_hint(folder)}") from None
    finally:
        notice.cancel()


def _wait_until_ready(folder: Path, timeout_s: float) -> None:
    """A node listens before it leads. Without this wait, a command would report its own start as a
    problem."""
    deadline = time.monotonic() + timeout_s
    with Client(Target([folder_endpoint(folder)], None), timeout_s=timeout_s) as client:
        while time.monotonic() < deadline:
            nodes = client.admin.status().values()
            statuses = [DetailedStatus.from_dict(node.details) for node in nodes if node.details]
            if statuses and not any(status.waits_for for status in statuses):
                return
            time.sleep(POLL_INTERVAL_S)
