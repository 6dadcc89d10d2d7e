"""Parses the conditions and operations of a transaction on the command line.

Pure functions only. Words are split as in a shell, so that quoted text stays together:

    value KEY = TEXT      version KEY > 0     create KEY = 0     mod KEY != 17     lease KEY = 5f3a
    put KEY VALUE [--lease ID]     get KEY [--prefix]     del KEY [--prefix]
"""

import os
import shlex
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from metastore.cli.terminal.printing import parse_lease_id
from metastore.client import comparisons, ops
from metastore.client.comparisons import Comparison, Subject
from metastore.client.keys import prefix_range
from metastore.transport.protocol.schema import Operation

CONDITION_FORM = "'value KEY = TEXT' or '{version|create|mod|lease} KEY {=|!=|>|>=|<|<=} NUMBER'"
OPERATION_FORM = "'put KEY VALUE [--lease ID]', 'get KEY [--prefix]' or 'del KEY [--prefix]'"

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


class BadWords(ValueError):
    """Raised for invalid input. The message contains the valid forms."""


@dataclass(slots=True)
class Transaction:
    conditions: list[Comparison] = field(default_factory=list)
    then: list[Operation] = field(default_factory=list)
    otherwise: list[Operation] = field(default_factory=list)


def parse_transaction(
    conditions: Sequence[str], then: Sequence[str], otherwise: Sequence[str]
) -> Transaction:
    """Returns the transaction for the given texts. Raises BadWords if a text is invalid."""
    return Transaction(
        [parse_condition(text) for text in conditions],
        [parse_operation(text) for text in then],
        [parse_operation(text) for text in otherwise],
    )


def parse_lines(text: str) -> Transaction:
    """Returns the transaction for lines that begin with if, then or else. Empty lines and #
    comments are ignored. Raises BadWords, with the line number, if a line is invalid."""
    found = Transaction()
    branches = {"then": found.then, "else": found.otherwise}
    for number, line in enumerate(text.splitlines(), 1):
        word, _, rest = line.strip().partition(" ")
        if not word or word.startswith("#"):
            continue
        try:
            if word == "if":
                found.conditions.append(parse_condition(rest))
            elif word in branches:
                branches[word].append(parse_operation(rest))
            else:
                raise BadWords(f"begins with {word!r}; lines begin with if, then or else")
        except BadWords as error:
            raise BadWords(f"line {number}: {error}") from None
    return found


def parse_condition(text: str) -> Comparison:
    """Returns the comparison for a condition. Raises BadWords if the text is invalid."""
    words = _split(text)
    if len(words) != 4 or words[0] not in _SUBJECTS or words[2] not in _COMPARISONS:
        raise BadWords(f"{text!r} is not a condition; write {CONDITION_FORM}")
    name, key, comparison, operand = words
    subject = _SUBJECTS[name](os.fsencode(key))
    return _COMPARISONS[comparison](subject, _parse_operand(name, operand))


def parse_operation(text: str) -> Operation:
    """Returns the operation for a text. Raises BadWords if the text is invalid."""
    match _split(text):
        case ["put", key, value]:
            return ops.put(os.fsencode(key), os.fsencode(value))
        case ["put", key, value, "--lease", lease]:
            return ops.put(os.fsencode(key), os.fsencode(value), lease=_parse_lease(lease))
        case ["get", key]:
            return ops.get(os.fsencode(key))
        case ["get", key, "--prefix"]:
            return ops.range(*prefix_range(os.fsencode(key)))
        case ["del", key]:
            return ops.delete(os.fsencode(key))
        case ["del", key, "--prefix"]:
            return ops.delete(*prefix_range(os.fsencode(key)))
    raise BadWords(f"{text!r} is not an operation; write {OPERATION_FORM}")


def _split(text: str) -> list[str]:
    try:
        return shlex.split(text)
    except ValueError as error:
        raise BadWords(f"{text!r} cannot be split into words: {error}") from None


def _parse_operand(name: str, text: str) -> bytes | int:
    if name == "value":
        return os.fsencode(text)
    if name == "lease":
        return _parse_lease(text)
    try:
        return int(text)
    except ValueError:
        raise BadWords(f"{text!r} is not a number; a {name} is compared with one") from None


def _parse_lease(text: str) -> int:
    try:
        return parse_lease_id(text)
    except ValueError as error:
        raise BadWords(str(error)) from None
