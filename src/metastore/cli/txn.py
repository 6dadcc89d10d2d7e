"""`metastore txn` runs several operations at one revision if its conditions hold.

Uses txn_syntax.py.
"""

import sys
from collections.abc import Iterable, Sequence

import click

from metastore.cli.addresses import open_client
from metastore.cli.exit_codes import ExitCode
from metastore.cli.terminal.formats import TABLE, output_option, write_document
from metastore.cli.terminal.printing import pair_line, result_fields, write_line
from metastore.cli.txn_syntax import (
    BadWords,
    Transaction,
    parse_lines,
    parse_transaction,
)
from metastore.client.results import BatchResult, DeleteResult, PutResult, RangeResult


@click.command()
@click.option(
    "--if",
    "conditions",
    multiple=True,
    metavar="CONDITION",
    help="A condition, see above. Repeatable.",
)
@click.option(
    "--then",
    multiple=True,
    metavar="OPERATION",
    help="An operation for the case that all conditions are true. Repeatable.",
)
@click.option(
    "--else",
    "otherwise",
    multiple=True,
    metavar="OPERATION",
    help="An operation for the case that a condition is false. Repeatable.",
)
@output_option
@click.pass_context
def txn(
    ctx: click.Context,
    conditions: tuple[str, ...],
    then: tuple[str, ...],
    otherwise: tuple[str, ...],
    output: str,
) -> None:
    """Carry out every --then if every --if is true, otherwise every --else. All changes have one
    revision.

    \b
    metastore txn --if 'value jobs/17 = waiting' \\
                  --then 'put jobs/17 running' --else 'get jobs/17'

    A CONDITION compares the value, version, create revision, mod revision or lease of a key, with
    =, !=, > or <:

    \b
    value KEY = TEXT    version KEY > 0    create KEY = 0
    mod KEY = 17    lease KEY = 5f3a9c

    An OPERATION is one of

    \b
    put KEY VALUE [--lease ID]    get KEY [--prefix]    del KEY [--prefix]

    Quote texts with spaces. Without options, the command reads the standard input. Each line begins
    with if, then or else.

    The command prints "succeeded" or "failed" and the result of each operation. It exits with 1 if
    a condition was false.
    """
    transaction = _parsed(ctx, conditions, then, otherwise)
    with open_client(ctx) as client:
        result = client.txn(transaction.conditions, transaction.then, transaction.otherwise)
    if output == TABLE:
        write_line(b"succeeded" if result.succeeded else b"failed")
        for item in result.results:
            for line in _lines_of(item):
                write_line(line)
    else:
        results = [result_fields(item) for item in result.results]
        head = {"succeeded": result.succeeded, "revision": result.revision}
        write_document(head | {"results": results}, output)
    if not result.succeeded:
        ctx.exit(ExitCode.FAILED)


def _parsed(
    ctx: click.Context,
    conditions: Sequence[str],
    then: Sequence[str],
    otherwise: Sequence[str],
) -> Transaction:
    """Returns the transaction from the options or from the standard input. Raises click.UsageError
    if it is invalid or empty."""
    try:
        if conditions or then or otherwise:
            transaction = parse_transaction(conditions, then, otherwise)
        else:
            text = sys.stdin.buffer.read().decode(errors="surrogateescape")
            transaction = parse_lines(text)
    except BadWords as error:
        raise click.UsageError(str(error), ctx) from None
    if not (transaction.then or transaction.otherwise):
        raise click.UsageError("the transaction does nothing; give a --then or an --else", ctx)
    return transaction


def _lines_of(result: BatchResult) -> Iterable[bytes]:
    """Yields the result in the format of the commands put, get and del."""
    if isinstance(result, PutResult):
        yield b"revision %d" % result.revision
    elif isinstance(result, DeleteResult):
        yield b"deleted %d" % result.deleted
    elif isinstance(result, RangeResult):
        yield from map(pair_line, result.items)
