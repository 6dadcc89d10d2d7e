"""Options that several commands share."""

import os
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from metastore.base import trusted_paths
from metastore.cli.exit_codes import warn


class TrustedPath(click.Path):
    """A path that is refused at once if root must not follow it. The command must still open it
    through base/trusted_paths.py."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        value = os.path.expanduser(value)  # a shell leaves the ~ in --option=~/path
        try:
            if not (self.allow_dash and value == "-"):
                trusted_paths.check(value)
        except trusted_paths.ForeignLink as error:
            self.fail(f"{value}: {error.strerror}", param, ctx)
        return super().convert(value, param, ctx)


class TrustedFile(click.File):
    """A binary file that is opened through base/trusted_paths.py, or - for a standard stream."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if value == "-":
            return super().convert(value, param, ctx)
        value = os.path.expanduser(value)
        try:
            # Click's context closes the file when the command ends.
            file = open(value, self.mode, opener=trusted_paths.open_path)  # noqa: SIM115
        except OSError as error:
            self.fail(f"{value}: {error.strerror}", param, ctx)
        return click.get_current_context().with_resource(file)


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
    folder: Path | None  # the value of --dir, as an absolute path
    secret_file: str | None
    timeout_s: float
    # How to connect to `folder`; cached by `attach_or_start_node`.
    reached: ReachedFolder | None = None


def global_options(ctx: click.Context) -> GlobalOptions:
    options: GlobalOptions = ctx.obj
    return options


def given_globals(ctx: click.Context) -> list[str]:
    """Returns the global options on the command line, such as --endpoints. Variables do not count,
    because they are set for all commands."""
    root = ctx.find_root()
    return [
        option.opts[0]
        for option in root.command.params
        if root.get_parameter_source(option.name or "") is ParameterSource.COMMANDLINE
    ]


def given_timeout(ctx: click.Context) -> float | None:
    """Returns --timeout in seconds, or None if it was not given, in which case each call uses its
    own default."""
    source = ctx.find_root().get_parameter_source("timeout_s")
    is_given = source not in (None, ParameterSource.DEFAULT)
    return global_options(ctx).timeout_s if is_given else None


def warn_of_unused_globals(ctx: click.Context, command: str, used: Collection[str] = ()) -> None:
    """Warns of the given global options that are not in `used`. They are not refused, because a
    shell alias can add the same options to every command."""
    if unused := [name for name in given_globals(ctx) if name not in used]:
        warn(f"`{command}` ignores {', '.join(unused)}")


def with_secret_file(ctx: click.Context, flags: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the flags of a node or gateway, with a --secret-file that precedes the command."""
    if "--secret-file" not in given_globals(ctx):
        return dict(flags)
    path = global_options(ctx).secret_file
    is_repeated = ctx.get_parameter_source("secret_file") is ParameterSource.COMMANDLINE
    if is_repeated and os.path.expanduser(flags["secret_file"]) != path:
        ctx.fail("--secret-file is given twice, with different files")
    if not path:
        ctx.fail("--secret-file is empty")
    return {**flags, "secret_file": path}


class UnlistedOption(click.Option):
    """An option that the shell completes, but that --help does not list. `doctor` and `ready` use
    it for the many options of `serve`."""

    def get_help_record(self, ctx: click.Context) -> None:
        return None
