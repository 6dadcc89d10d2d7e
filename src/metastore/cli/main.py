"""The `metastore` command: its subcommands and error handling.

Subcommands are imported only when they are used, so --help is fast, and a command such as `get`
does not import the node.
"""

import contextlib
import gc
import logging
import math
import os
import sys
from difflib import get_close_matches
from importlib import import_module
from pathlib import Path
from typing import Any, TextIO

import click
from click.core import ParameterSource
from click.shell_completion import CompletionItem

from metastore import __version__
from metastore.base.private_files import make_new_files_private
from metastore.base.standard_streams import buffer_output, open_missing_streams
from metastore.base.user_text import LAYOUT, without_controls
from metastore.cli.exit_codes import ExitCode, exit_code_of, warn, with_short_lines
from metastore.cli.folder import folder_hint, use_folder
from metastore.cli.options import GlobalOptions, TrustedPath, given_globals, warn_of_unused_globals
from metastore.cli.terminal.interrupts import ignore_unstarted_coroutines
from metastore.client.errors import MetastoreError, Unavailable
from metastore.transport.encryption.tokens import without_secrets, without_tokens

# The sections of --help. For each command: its module and function, and its summary.
SECTIONS = {
    "Develop an application": {
        "local": ("local.command:local", "Start a cluster on this machine, for development."),
        "jobs": (
            "activity.jobs:jobs",
            "List jobs and their results; run, pause or remove a job.",
        ),
        "queues": ("activity.queues:queues", "List or pause queues, and manage their messages."),
        "locks": ("activity.locks:locks", "Show who holds each lock, and who is waiting."),
        "dashboard": ("cluster.dashboard:dashboard", "Show keys, jobs and nodes in a browser."),
        "stop": ("stop:stop", "Stop a folder's node (see --dir)."),
    },
    "Keys": {
        "get": ("keys:get", "Print the value of a key, or of many keys."),
        "put": ("keys:put", "Store a value under a key."),
        "del": ("keys:delete", "Delete a key, or all keys with a prefix."),
        "watch": ("keys:watch", "Print changes as they happen."),
        "txn": ("txn:txn", "Run a conditional transaction on several keys."),
        "load": ("bulk:load", "Import keys and values from JSON lines."),
        "dump": ("bulk:dump", "Export keys and values as JSON lines."),
    },
    "Locks and leases": {
        "lock": ("lock:lock", "Run a command while holding a lock."),
        "elect": ("lock:elect", "Campaign in an election, or observe one."),
        "lease": ("leases:lease", "Grant, renew, show and revoke leases."),
    },
    "Run a cluster": {
        "serve": ("serve:serve", "Run one node of a cluster."),
        "member": ("cluster.member:member", "Show and change the members of the cluster."),
        "transfer": ("cluster.member:transfer", "Transfer leadership to another node."),
        "secret": ("cluster.secret:secret", "Create or rotate a cluster's secret."),
        "token": ("cluster.tokens:token", "Create, list and revoke application tokens."),
        "compact": ("cluster.check:compact", "Discard the history before a revision."),
    },
    "Check a cluster": {
        "status": ("cluster.status:status", "Show every node, and whether the cluster is healthy."),
        "doctor": ("doctor.command:doctor", "Diagnose problems, and suggest fixes."),
        "ready": ("ready:ready", "Check whether the node on this machine has caught up."),
        "check": ("cluster.check:check", "Compare the data of all replicas."),
        "inspect": (
            "offline.inspection:inspect",
            "Inspect or verify a stopped node's data, or a backup.",
        ),
    },
    "Backup and recovery": {
        "backup": ("cluster.backup:backup", "Back up a running cluster to a file."),
        "restore": ("offline.restore:restore", "Create a member of a new cluster from a backup."),
        "recover": ("offline.recover:recover", "Recover from a lost majority, using one node."),
    },
    "Replace etcd": {
        "etcd": ("etcd.etcd:etcd", "Run a node with etcd's flags."),
        "gateway": ("etcd.gateway:gateway", "Serve the etcd API for a node that runs elsewhere."),
        "convert": ("etcd.convert:convert", "Convert a backup to an etcd snapshot."),
    },
}
SUBCOMMANDS = {name: entry for section in SECTIONS.values() for name, entry in section.items()}
# The global options that a command uses. The other commands are clients, and use all of them.
_USED_GLOBALS = {
    "local": (),
    "serve": ("--secret-file",),
    "etcd": ("--secret-file",),
    "gateway": ("--secret-file",),
    "ready": ("--dir", "--secret-file", "--timeout"),
    "restore": ("--dir", "--secret-file"),
    "recover": ("--dir",),
    "inspect": ("--dir",),
    "secret": ("--dir",),
    "stop": ("--dir",),
    "convert": (),
}
# These would start, stop or check another node than the user means, so a warning is not enough.
_STRICT_COMMANDS = ("local", "serve", "etcd", "gateway", "ready")


class LazyGroup(click.Group):
    """A group that imports its subcommands when they are used."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(SUBCOMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in SUBCOMMANDS:
            return None
        module, function = SUBCOMMANDS[cmd_name][0].split(":")
        command: click.Command = getattr(import_module(f"metastore.cli.{module}"), function)
        if not gc.isenabled():  # see __main__.py
            gc.freeze()
            gc.enable()
        return command

    def resolve_command(self, ctx: click.Context, args: list[str]) -> tuple[Any, Any, list[str]]:
        """Suggests a similar name, because click knows only the commands that are imported."""
        is_unknown = args[0] not in SUBCOMMANDS and not ctx.resilient_parsing
        if is_unknown and (similar := get_close_matches(args[0], SUBCOMMANDS)):
            names = " or ".join(map(repr, sorted(similar)))
            ctx.fail(f"No such command {args[0]!r}. Did you mean {names}?")
        return super().resolve_command(ctx, args)

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        """Completes names without importing the subcommands, because the shell is waiting."""
        found = [
            CompletionItem(name, help=summary)
            for name, (_, summary) in SUBCOMMANDS.items()
            if name.startswith(incomplete)
        ]
        return [*found, *click.Command.shell_complete(self, ctx, incomplete)]

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(map(len, SUBCOMMANDS))  # align the columns across all sections
        for title, section in SECTIONS.items():
            with formatter.section(title):
                formatter.write_dl(
                    [(name.ljust(width), text) for name, (_, text) in section.items()]
                )

    def make_context(self, *arguments: Any, **options: Any) -> click.Context:
        """Parses the arguments. Handles a closed output while --help is printed."""
        try:
            return super().make_context(*arguments, **options)
        except BrokenPipeError:
            raise click.exceptions.Exit(ExitCode.BROKEN_PIPE) from None
        except click.UsageError as error:
            raise _fit_to_show(error) from None

    def invoke(self, ctx: click.Context) -> Any:
        """Runs the subcommand. Prints every expected error as one line and exits with its exit
        code."""
        try:
            result = super().invoke(ctx)
            # A closed output must be detected here, not when the interpreter exits.
            sys.stdout.flush()
            return result
        except BrokenPipeError:
            ctx.exit(ExitCode.BROKEN_PIPE)
        except KeyboardInterrupt:
            ignore_unstarted_coroutines()
            _complain("interrupted")
            ctx.exit(ExitCode.INTERRUPTED)
        except click.NoSuchOption as error:
            name = error.option_name
            names = [text for option in self.params for text in option.opts]
            if name not in _USED_GLOBALS.get(ctx.invoked_subcommand or "", names):
                raise
            example = f"metastore {name} … {ctx.invoked_subcommand} …"
            raise click.UsageError(f"put {name} before the command: {example}", error.ctx) from None
        except click.UsageError as error:
            raise _fit_to_show(error) from None
        except MetastoreError as error:
            # Messages of a node can already begin with this prefix.
            hint = folder_hint(ctx) if isinstance(error, Unavailable) else ""
            _complain(str(error).removeprefix("metastore: ") + hint)
            ctx.exit(exit_code_of(error))
        except OSError as error:
            _complain(f"cannot read or write: {error}")
            ctx.exit(ExitCode.INPUT_OUTPUT)


def _fit_to_show(error: click.UsageError) -> click.UsageError:
    """Click prints the error, which can quote a secret, a huge word or an escape sequence."""
    message = error.format_message()
    shown = without_controls(with_short_lines(without_secrets(message)), LAYOUT)
    return error if shown == message else click.UsageError(shown, error.ctx)


def _finite(_: click.Context, __: click.Parameter, value: float) -> float:
    if not math.isfinite(value):
        raise click.BadParameter(f"{value} is not a finite number of seconds")
    return value


@click.group(
    cls=LazyGroup,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 120},
    epilog="Exit codes: 0 success, 1 not found or refused, 2 usage error, 3 the cluster is "
    "unavailable (nothing was changed), 4 outcome unknown (a write may or may not have "
    "been applied).",
)
@click.version_option(__version__, prog_name="metastore", message="%(prog)s %(version)s")
@click.option(
    "--endpoints",
    multiple=True,
    envvar="METASTORE_ENDPOINTS",
    metavar="ADDRESS[,ADDRESS…]",
    help="Addresses of one or more nodes, as HOST or HOST:PORT. Repeatable. [env "
    "METASTORE_ENDPOINTS; default: the addresses in ./cluster.json, or 127.0.0.1:7001]",
)
@click.option(
    "--cluster",
    metavar="DIR",
    type=TrustedPath(exists=True),
    help="Read the addresses from DIR/cluster.json, which `metastore local` writes.",
)
@click.option(
    "--dir",
    "folder",
    metavar="FOLDER",
    type=TrustedPath(file_okay=False, readable=False),
    help="Use the store that applications open with metastore.open(FOLDER).",
)
@click.option(
    "--secret-file",
    envvar="METASTORE_SECRET_FILE",
    type=os.path.expanduser,
    metavar="PATH",
    help="The cluster's secret file, for administrators. Other users set METASTORE_URL to their "
    "token URL, which includes the addresses. [env METASTORE_SECRET_FILE; default: the file "
    "named in cluster.json]",
)
@click.option(
    "--timeout",
    "timeout_s",
    type=click.FloatRange(min=0, min_open=True),
    callback=_finite,
    default=5.0,
    show_default=True,
    metavar="SECONDS",
    help="Timeout for each request.",
)
@click.pass_context
def cli(
    ctx: click.Context,
    endpoints: tuple[str, ...],
    cluster: str | None,
    folder: str | None,
    secret_file: str | None,
    timeout_s: float,
) -> None:
    """A replicated metadata store: run nodes, and read and write keys."""
    # A command reports each problem itself, so Python must not print the log of the library.
    library, silence = logging.getLogger("metastore.client"), logging.NullHandler()
    library.addHandler(silence)
    ctx.call_on_close(lambda: library.removeHandler(silence))
    path = None if folder is None else Path(folder).absolute()
    ctx.obj = GlobalOptions(endpoints, cluster, path, secret_file, timeout_s)
    if path is not None:
        if cluster or ctx.get_parameter_source("endpoints") is ParameterSource.COMMANDLINE:
            ctx.fail("--dir cannot be combined with --cluster or --endpoints")
        use_folder(ctx, path)
    _check_globals(ctx, ctx.invoked_subcommand or "")


def _check_globals(ctx: click.Context, command: str) -> None:
    """Refuses or reports each global option that the command would ignore."""
    if (used := _USED_GLOBALS.get(command)) is None:
        return
    for name in given_globals(ctx):
        if command in _STRICT_COMMANDS and name not in (*used, "--timeout"):
            ctx.fail(f"`{command}` does not take {name}; see `metastore {command} --help`")
    warn_of_unused_globals(ctx, command, used)


def main() -> None:
    """Runs the `metastore` console script."""
    open_missing_streams()
    buffer_output()
    make_new_files_private()
    try:
        cli(prog_name="metastore")
    except BrokenPipeError:  # the output was closed while a usage error was printed
        sys.exit(ExitCode.BROKEN_PIPE)
    finally:
        _flush_or_abandon(sys.stdout)
        _flush_or_abandon(sys.stderr)


def _complain(text: str) -> None:
    """Prints an error. If the standard error is closed, only the exit code reports the error."""
    with contextlib.suppress(OSError):
        warn(without_tokens(text))


def _flush_or_abandon(stream: TextIO) -> None:
    """Flushes the stream. If its reader has gone, redirects the stream to /dev/null. Otherwise the
    interpreter would print a traceback at its exit."""
    try:
        stream.flush()
    except OSError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())


if __name__ == "__main__":
    main()
