"""The exit codes of the `metastore` command, and how a command reports a problem."""

from enum import IntEnum
from typing import NoReturn

import click

from metastore.base.user_text import shortened
from metastore.cli.streams import echo
from metastore.client.errors import MetastoreError, NodeStopped, OutcomeUnknown, Unavailable

LINE_CHARACTERS_MAX = 2000


class ExitCode(IntEnum):
    OK = 0
    FAILED = 1  # the item was not found, or the request was refused
    USAGE = 2
    UNAVAILABLE = 3  # the cluster is unavailable, and nothing was changed
    OUTCOME_UNKNOWN = 4  # a write may or may not have been applied
    # The code of sysexits.h for file and output errors; writes may have been applied.
    INPUT_OUTPUT = 74
    # The code of sysexits.h for "try again later". `lock` uses it, because 1 can come from the
    # command that ran while the lock was held.
    NOT_HELD = 75
    INTERRUPTED = 130  # the shell convention for a process ended by SIGINT
    BROKEN_PIPE = 141  # the shell convention for a process ended by SIGPIPE


def exit_code_of(error: MetastoreError) -> ExitCode:
    if isinstance(error, OutcomeUnknown):
        return ExitCode.OUTCOME_UNKNOWN
    if isinstance(error, Unavailable | NodeStopped):
        return ExitCode.UNAVAILABLE
    return ExitCode.FAILED


def warn(text: object) -> None:
    echo(f"metastore: {with_short_lines(str(text))}", err=True)


def with_short_lines(message: str) -> str:
    """An error can quote its input, which can have megabytes."""
    return "\n".join(shortened(line, LINE_CHARACTERS_MAX) for line in message.split("\n"))


def fail(text: object, code: ExitCode = ExitCode.FAILED) -> NoReturn:
    """Prints the reason, and exits."""
    warn(text)
    raise click.exceptions.Exit(code)
