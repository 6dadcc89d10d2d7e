"""Options that several commands share."""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import click


@dataclass(frozen=True)
class ReachedFolder:
    """How commands reach the --dir store. While the folder's node is running, `endpoints` contains
    only the folder's path. `address` and `secret_file` are the node's, or "" if it has none.
    `failure` returns why that node is failing, or ""."""

    is_running: bool
    endpoints: list[str]
    address: str
    secret_file: str
    failure: Callable[[], str] = str


@dataclass
class GlobalOptions:
    """The options before the name of the command. The addresses module combines them with the
    variables and with cluster.json."""

    endpoints: tuple[str, ...]
    cluster: str | None
    folder: Path | None  # absolute
    secret_file: str | None
    timeout_s: float
    reached: ReachedFolder | None = None  # the node of `folder`, after `reach_folder`


def global_options(ctx: click.Context) -> GlobalOptions:
    options: GlobalOptions = ctx.obj
    return options


class UnlistedOption(click.Option):
    """An option that the shell completes, but that --help does not list. `doctor` and `ready` use
    it for the many options of `serve`."""

    def get_help_record(self, ctx: click.Context) -> None:
        return None
