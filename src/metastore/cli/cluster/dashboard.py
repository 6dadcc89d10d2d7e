"""`metastore dashboard` serves the web dashboard.

The nodes do not need an etcd gateway. aiohttp is slow to import, so the server is imported only
when the command runs.
"""

import asyncio
import signal
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path

import click
import zmq

from metastore.cli.addresses import command_for_same_store, find_security, open_client
from metastore.cli.options import given_timeout, global_options
from metastore.cli.streams import echo
from metastore.client.cluster.status_client import STATUS_TIMEOUT_S, ask_statuses
from metastore.client.core.core_client import CoreClient
from metastore.client.errors import Unavailable
from metastore.transport.addresses import folder_or_none
from metastore.transport.protocol.detailed_status import DetailedStatus, parse_status


@click.command()
@click.option(
    "--port",
    type=click.IntRange(0, 65535),
    default=0,
    metavar="PORT",
    help="Port to listen on, at 127.0.0.1. [default: a free port]",
)
@click.option("--open", "opens", is_flag=True, help="Open the dashboard in the default browser.")
@click.pass_context
def dashboard(ctx: click.Context, port: int, opens: bool) -> None:
    """Show the cluster's health, jobs, queues, locks and keys in a browser.

    \b
    metastore dashboard --open
    metastore --dir data dashboard --open

    The dashboard is served on this machine until you press Ctrl-C, and has the same permissions as
    this command. The printed URL contains a secret, so do not share it. Nodes with an etcd gateway
    also serve the dashboard at /dashboard/.
    """
    node = _find_node(ctx)
    asyncio.run(_serve(ctx, node, port, opens))


def _find_node(ctx: click.Context) -> tuple[str, str]:
    """Returns the client address and the status address of a node that replies. Raises
    Unavailable."""
    timeout_s = given_timeout(ctx) or STATUS_TIMEOUT_S
    with open_client(ctx, CoreClient) as client:
        nodes = [node for node in client.admin.known_nodes() if node.client]
    # Try the local folder's node first.
    nodes.sort(key=lambda node: folder_or_none(node.client) is None)
    addresses = [node.status for node in nodes]
    replies = ask_statuses(zmq.Context.instance(), addresses, timeout_s, find_security(ctx))
    for node in nodes:
        if isinstance(parse_status(replies[node.status]), DetailedStatus):
            return node.client, node.status
    raise Unavailable(
        f"no reply from the status sockets at {', '.join(addresses)}; see `metastore status`"
    )


async def _serve(ctx: click.Context, node: tuple[str, str], port: int, opens: bool) -> None:
    from metastore.dashboard.standalone import serving_page
    from metastore.etcd.calls import ApiError

    stop = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    try:
        security, command = find_security(ctx), command_for_same_store(ctx)
        async with serving_page(node, port=port, security=security, command=command) as url:
            # The user of a folder has one node, and cares more about the jobs than about it.
            url += "" if global_options(ctx).folder is None else "/jobs"
            echo(f"{url}\nPress Ctrl-C to stop.")
            with _opened(url) if opens else nullcontext():
                await stop.wait()
    except ApiError as error:
        raise Unavailable(error.message) from None


@contextmanager
def _opened(url: str) -> Iterator[None]:
    """Opens the page through a private file. The URL contains a secret, and every user of the
    machine can read the arguments of the browser."""
    with tempfile.TemporaryDirectory(prefix="metastore-") as folder:
        page = Path(folder, "dashboard.html")
        page.write_text(f'<!doctype html><meta http-equiv="refresh" content="0;url={url}">')
        click.launch(page.as_uri())
        yield
