"""`metastore gateway` serves the etcd API for a node that runs in another process."""

from typing import Any

import click

from metastore.cli.options import with_secret_file
from metastore.client.errors import InvalidRequest
from metastore.gateway.settings import OPTIONS
from metastore.node.etcd_gateway import missing_packages

INSTALL_HINT = "pip install 'metastore-raft[etcd]'"


@click.command(params=[*OPTIONS])
@click.pass_context
def gateway(ctx: click.Context, /, **options: Any) -> None:
    """Serve the etcd v3 API for one node: gRPC and JSON over HTTP on one port.

    \b
    metastore gateway --node 10.0.0.1
    """
    if missing := missing_packages():
        raise InvalidRequest(f"the package {missing[0]} is not installed; {INSTALL_HINT}")
    from metastore.gateway.process import run  # imported late: it needs the [etcd] extra

    ctx.exit(run(with_secret_file(ctx, options)))
