"""`metastore txn` runs several operations atomically if its conditions hold.

Conditions and operations are split into words as in a shell, so quoted text stays together. The
parsers raise click.UsageError with a description of the valid forms.
"""

import io
import os
from codecs import BOM_UTF8
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import islice

import click

from metastore.base.user_text import shortened
from metastore.cli.addresses import open_client
from metastore.cli.exit_codes import ExitCode
from metastore.cli.streams import read_request
from metastore.cli.terminal.printing import (
    lease_id,
    output_option,
    result_fields,
    result_lines,
    write_result,
)
from metastore.cli.words import split_words
from metastore.client import comparisons, ops
from metastore.client.arguments import prefix_range
from metastore.client.comparisons import Comparison, Subject
from metastore.client.core.core_client import CoreClient
from metastore.transport.encryption.tokens import without_secrets
from metastore.transport.protocol.operations import Operation

CONDITION_FORM = "'value KEY = TEXT' or '{version|create|mod|lease} KEY {=|!=|>|>=|<|<=} NUMBER'"
OPERATION_FORM = "'put KEY VALUE [--lease ID]', 'get KEY [--prefix]' or 'del KEY [--prefix]'"
WORDS_MAX = 5
LINES_MAX = 3 * 16_384  # the conditions and both branches, with the largest `txn_operations_max`

_SUBJECTS: dict[str, Callable[[bytes], Subject]] = {
    "value": comparisons.value,
    "version": comparisons.version,
    "create": comparisons.create_revision,
    "mod": comparisons.mod_revision,
    "lease": comparisons.lease_of,
}
_COMPARISONS: dict[str, Callable[[Subject, bytes | int], Comparison]] = {
    "=": Subject.__eq__,
    "==": Subject.__eq__,
    "!=": Subject.__ne__,
    ">": Subject.__gt__,
    "<": Subject.__lt__,
    ">=": Subject.__ge__,
    "<=": Subject.__le__,
}


@dataclass(slots=True)
class Transaction:
    conditions: list[Comparison] = field(default_factory=list)
    then: list[Operation] = field(default_factory=list)
    otherwise: list[Operation] = field(default_factory=list)


def parse_lines(text: str) -> Transaction:
    """Returns the transaction for lines that begin with if, then or else. Empty lines and #
    comments are ignored. An error contains the line number."""
    found = Transaction()
    branches = {"then": found.then, "else": found.otherwise}
    # `splitlines` would also split a value at a form feed or a Unicode line separator.
    for number, line in enumerate(io.StringIO(text, newline=None), 1):
        if not line.strip() or line.lstrip().startswith("#"):
            continue
        word, rest = (*line.removesuffix("\n").split(maxsplit=1), "")[:2]
        try:
            if len(found.conditions) + len(found.then) + len(found.otherwise) == LINES_MAX:
                raise click.UsageError(f"no node accepts more than {LINES_MAX} lines")
            if word == "if":
                found.conditions.append(parse_condition(rest))
            elif word in branches:
                branches[word].append(parse_operation(rest))
            else:
                raise click.UsageError(
                    f"expected if, then or else at the start of the line, not {_quoted(word)}"
                )
        except click.UsageError as error:
            raise click.UsageError(f"line {number}: {error}") from None
    return found


def parse_condition(text: str) -> Comparison:
    """Returns the comparison for a condition."""
    words = _split(text)
    if len(words) != 4 or words[0] not in _SUBJECTS or words[2] not in _COMPARISONS:
        raise click.UsageError(f"{_quoted(text)} is not a condition; expected {CONDITION_FORM}")
    name, key, comparison, operand = words
    subject = _SUBJECTS[name](os.fsencode(key))
    return _COMPARISONS[comparison](subject, _parse_operand(name, operand))


def parse_operation(text: str) -> Operation:
    """Returns the operation for a text."""
    match _split(text):
        case ["put", key, value]:
            return ops.put(os.fsencode(key), os.fsencode(value))
        case ["put", key, value, "--lease", lease]:
            return ops.put(os.fsencode(key), os.fsencode(value), lease=lease_id(lease))
        case ["get", key]:
            return ops.get(os.fsencode(key))
        case ["get", key, "--prefix"]:
            return ops.range(*prefix_range(os.fsencode(key)))
        case ["del", key]:
            return ops.delete(os.fsencode(key))
        case ["del", "", "--prefix"]:  # an empty prefix often comes from an unset shell variable
            raise click.UsageError(
                "an empty prefix deletes all keys; if you intend that, run "
                "`metastore del '' --prefix` outside the transaction"
            )
        case ["del", key, "--prefix"]:
            return ops.delete(*prefix_range(os.fsencode(key)))
    raise click.UsageError(f"{_quoted(text)} is not an operation; expected {OPERATION_FORM}")


def _split(text: str) -> list[str]:
    try:
        return list(islice(split_words(text), WORDS_MAX + 1))
    except ValueError as error:
        raise click.UsageError(f"{_quoted(text)} cannot be split into words: {error}") from None


def _quoted(text: str) -> str:
    return repr(shortened(without_secrets(text)))


def _parse_operand(name: str, text: str) -> bytes | int:
    if name == "value":
        return os.fsencode(text)
    if name == "lease":
        return lease_id(text)
    try:
        return int(text)
    except ValueError:
        raise click.UsageError(
            f"{_quoted(text)} is not a number; {name} must be compared with a number"
        ) from None


@click.command()
@click.option(
    "--if",
    "conditions",
    multiple=True,
    metavar="CONDITION",
    help="A condition, as described above. Repeatable.",
)
@click.option(
    "--then",
    multiple=True,
    metavar="OPERATION",
    help="An operation to run if all conditions are true. Repeatable.",
)
@click.option(
    "--else",
    "otherwise",
    multiple=True,
    metavar="OPERATION",
    help="An operation to run if any condition is false. Repeatable.",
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
    """Run the --then operations if every --if is true, and the --else operations otherwise. All
    changes are applied atomically, at one revision.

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

    Quote values that contain spaces, as in a shell. A word in braces or brackets, such as
    {"a":1}, keeps its quotes, and a backslash before a letter or a digit is kept. Without options,
    the command reads the transaction from standard input, where each line starts with if, then or
    else.

    The command prints "succeeded" or "failed" and the result of each operation. It exits with 1 if
    a condition was false.
    """
    if conditions or then or otherwise:
        transaction = Transaction(
            [parse_condition(text) for text in conditions],
            [parse_operation(text) for text in then],
            [parse_operation(text) for text in otherwise],
        )
    else:
        # The words become the exact bytes again with `os.fsencode`, in any locale.
        transaction = parse_lines(os.fsdecode(read_request().removeprefix(BOM_UTF8)))
    if not (transaction.then or transaction.otherwise):
        ctx.fail("the transaction is empty; specify --then or --else")
    with open_client(ctx, CoreClient) as client:
        result = client.txn(transaction.conditions, transaction.then, transaction.otherwise)
    head = {"succeeded": result.succeeded, "revision": result.revision}
    lines = [b"succeeded" if result.succeeded else b"failed"]
    lines += [line for one in result.results for line in result_lines(one)]
    write_result(output, head | {"results": [*map(result_fields, result.results)]}, lines)
    if not result.succeeded:
        ctx.exit(ExitCode.FAILED)
