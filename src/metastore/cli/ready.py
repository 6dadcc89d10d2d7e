"""`metastore ready` checks whether one node has caught up with its cluster.

Containers and scripts run it on the node's machine. It reads the node's settings, so it needs no
options of its own.
"""

import os
from collections.abc import Mapping
from typing import Any

import click
import zmq

from metastore.cli.exit_codes import ExitCode, fail, warn
from metastore.cli.folder_node import attach_or_start_node
from metastore.cli.options import UnlistedOption, global_options, with_secret_file
from metastore.cli.streams import echo
from metastore.client.cluster.status_client import ask_statuses
from metastore.client.connections.client_keys import ClientSecurity, read_security
from metastore.client.errors import InvalidRequest
from metastore.health import rules
from metastore.health.findings import WARNING, Finding
from metastore.health.verdict import ALL_ALARMS, judge_node, why_unhealthy
from metastore.node.settings.schema import NodeSettingsInvalid
from metastore.node.settings.sources import from_flags, options
from metastore.transport.addresses import folder_status, parse_bind_address
from metastore.transport.protocol.detailed_status import DetailedStatus, StatusError, parse_status


@click.command(params=options(UnlistedOption), options_metavar="[OPTIONS OF SERVE]")
@click.pass_context
def ready(ctx: click.Context, /, **flags: Any) -> None:
    """Check whether the node on this machine has caught up and can serve writes.

    \b
    metastore ready --config /etc/metastore/metastore.toml

    The node's settings are read from the same options, file and METASTORE_* variables as for
    `serve`, or from the --dir folder. In a rolling restart, wait until this command succeeds before
    you stop the next node.

    Exit codes: 0 ready; 1 the node is running but not ready; 2 invalid settings; 3 the node did not
    respond.
    """
    address, security, node_id = _find_node(ctx, flags)
    timeout_s = global_options(ctx).timeout_s
    reply = ask_statuses(zmq.Context.instance(), [address], timeout_s, security)[address]
    status = parse_status(reply)
    if isinstance(status, DetailedStatus):
        node_id = status.node_id or node_id  # the cluster may have assigned a different ID
    name = f"node {node_id}" if node_id else "the node"
    if isinstance(status, StatusError):
        fail(f"{name} at {address}: {status.message}", ExitCode.UNAVAILABLE)
    if status.waits_for:
        fail(f"{name} is waiting for {status.waits_for}")
    # An alarm must not stop a rolling restart, which may be the repair: it raises the quota.
    if why_unhealthy(status, ALL_ALARMS):
        for finding in judge_node(status).findings:
            warn(finding)
        ctx.exit(ExitCode.FAILED)
    # Only a warning for the cluster, but the clients of this gateway must find another one.
    if broken := [one for one in judge_node(status).findings if _is_broken_gateway(one)]:
        fail(broken[0])
    echo(f"{name} is ready; node {status.leader_id} is the leader")


def _is_broken_gateway(finding: Finding) -> bool:
    return finding.rule == rules.gateway.__name__ and finding.severity == WARNING


def _find_node(
    ctx: click.Context, flags: Mapping[str, Any]
) -> tuple[str, ClientSecurity | None, int]:
    """Returns the status socket of the node, the keys for it, and its id if that is known."""
    try:
        if (folder := global_options(ctx).folder) is not None:
            attach_or_start_node(ctx, reports_health=True)
            return folder_status(folder), None, 0
        settings = from_flags(with_secret_file(ctx, flags), os.environ)
        address = str(parse_bind_address(settings.binds.status).seen_from_here)
        return address, read_security(settings.secret_file), settings.node_id
    except (NodeSettingsInvalid, InvalidRequest) as error:
        raise click.UsageError(str(error), ctx) from None
