"""Runs the gateway as a process: options, signals and exit codes.

`python -m metastore.gateway` calls `main`, and `metastore gateway` calls `run`. The gateway has no
persistent state, so it shuts down quickly: it stops accepting connections, closes its streams, and
gives running calls a moment to finish.
"""

import asyncio
import gc
import logging
import os
import signal
import sys
from collections.abc import Mapping
from contextlib import AsyncExitStack, suppress
from typing import Any

import click

from metastore.base import log_lines
from metastore.base.etcd_options import TlsFilesInvalid
from metastore.base.service_manager import WATCHDOG_SHARE, ServiceManager
from metastore.base.stalled_output import drop_stalled_errors
from metastore.base.user_text import printable
from metastore.client.errors import InvalidRequest
from metastore.etcd.access.tokens import TokenSpecInvalid
from metastore.etcd.calls import ApiError
from metastore.gateway.server import start_gateway
from metastore.gateway.settings import OPTIONS, GatewaySettings, GatewaySettingsInvalid, settings_of

EXIT_OK, EXIT_CONFIGURATION, EXIT_NETWORK = 0, 2, 5  # a node uses the same exit codes

_log = logging.getLogger("metastore.etcd")


@click.command(params=[*OPTIONS])
@click.pass_context
def main(ctx: click.Context, /, **options: Any) -> None:
    """Serve the etcd API for one node, like `metastore gateway`."""
    ctx.exit(run(options))


def run(options: Mapping[str, Any]) -> int:
    """Serves until SIGTERM or SIGINT arrives, and returns the exit code."""
    drop_stalled_errors()
    try:
        settings = settings_of(options)
        log_lines.configure(settings.log_level, settings.log_format, is_root=True)
        asyncio.run(_serve(settings, ServiceManager(os.environ)))
    except (GatewaySettingsInvalid, TlsFilesInvalid, TokenSpecInvalid, InvalidRequest) as error:
        return _failed(error, EXIT_CONFIGURATION)
    except (OSError, ApiError) as error:  # e.g. the port is in use or the node is unreachable
        return _failed(error, EXIT_NETWORK)
    return EXIT_OK


def _failed(error: Exception, code: int) -> int:
    text = printable(" ".join(str(error).split()))
    # Standard error may be closed. The exit code still reports the failure.
    with suppress(OSError, ValueError):
        sys.stderr.write(f"metastore gateway stopped, exit code {code}: {text}\n")
    return code


async def _serve(settings: GatewaySettings, manager: ServiceManager) -> None:
    stop = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop.set)
    if settings.until_stdin_ends:
        await _watch_stdin(stop)
    if settings.ready_fd >= 0:
        os.set_blocking(settings.ready_fd, False)
        _beat(settings.ready_fd)
    async with AsyncExitStack() as stack:
        start = asyncio.ensure_future(start_gateway(settings, stack))
        stop_wait = asyncio.ensure_future(stop.wait())
        # The gateway can also be stopped while it waits for its node.
        await asyncio.wait((start, stop_wait), return_when=asyncio.FIRST_COMPLETED)
        if start.cancel():
            await asyncio.wait((start,))
            return
        urls = start.result()
        # Modules and message classes never become garbage. Without this call, each full collection
        # would examine them, and all clients would have to wait.
        gc.freeze()
        _log.info("ready to serve client requests", extra={"listen": ", ".join(urls)})
        if settings.ready_fd >= 0:
            with suppress(OSError):  # the write fails if the node has already exited
                os.write(settings.ready_fd, b"1")
        manager.notify(READY="1")
        interval_s = manager.watchdog_s / WATCHDOG_SHARE or None
        while not (await asyncio.wait((stop_wait,), timeout=interval_s))[0]:
            manager.notify(WATCHDOG="1")
        manager.notify(STOPPING="1")
        _log.info("the gateway is stopping")


def _beat(descriptor: int) -> None:
    """Shows the node once per second that the event loop runs (node/etcd_gateway.py)."""
    with suppress(OSError):  # the pipe can be full (node paused) or closed (node exited)
        os.write(descriptor, b".")
    asyncio.get_running_loop().call_later(1.0, _beat, descriptor)


async def _watch_stdin(stop: asyncio.Event) -> None:
    """Sets `stop` when standard input ends. The node that started this gateway holds the other end
    of the pipe and never writes to it. So the input ends when the node exits or closes the pipe."""

    class Ending(asyncio.Protocol):
        def connection_lost(self, exc: Exception | None) -> None:
            stop.set()

    await asyncio.get_running_loop().connect_read_pipe(Ending, sys.stdin)
