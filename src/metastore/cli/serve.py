"""`metastore serve` runs one node in this process. The node is imported only then."""

from collections.abc import Iterable

import click

from metastore.cli.terminal.forwarding import (
    FORWARDED,
    ForwardingCommand,
    forwarded_argument,
)


def settings() -> Iterable[tuple[str, str]]:
    """Returns the options of `metastore serve`, each with its help text."""
    from metastore.node.settings.sources import flags

    return flags()


@click.command(cls=ForwardingCommand, flags=settings, context_settings=FORWARDED)
@forwarded_argument()
@click.pass_context
def serve(ctx: click.Context, arguments: tuple[str, ...]) -> None:
    """Run one node of a cluster.

    \b
    metastore serve --node-id 1 --data-dir ./node-1
    metastore serve --config /etc/metastore.toml
    """
    from metastore.node.process import main

    ctx.exit(main(list(arguments)) or 0)
