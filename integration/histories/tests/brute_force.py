"""A slow reference checker that tries every order of a few operations.

Tests compare the search with this checker. The checker runs the operations on the sequential store,
with every possible revision for a write that got no reply.
"""

import copy
import itertools
from collections.abc import Iterator, Sequence

from integration.histories.history import Completion, Existed, Found, Operation, Result
from integration.histories.tests.sequential_store import SequentialStore


def has_an_order(operations: Sequence[Operation]) -> bool:
    """Returns whether any order explains the operations. UNKNOWN operations may be left out."""
    sure = [one for one in operations if one.outcome is Completion.OK]
    maybe = [one for one in operations if one.outcome is Completion.UNKNOWN]
    last = 2 + len(operations) + max((_revision(one) for one in sure), default=0)
    for count in range(len(maybe) + 1):
        for some in itertools.combinations(maybe, count):
            for order in itertools.permutations([*sure, *some]):
                if _keeps_time(order) and _explains(order, [SequentialStore(revision=0)], last):
                    return True
    return False


def _revision(operation: Operation) -> int:
    return 0 if operation.result is None else operation.result.revision or 0


def _keeps_time(order: Sequence[Operation]) -> bool:
    return not any(
        later.outcome is Completion.OK and later.returned < earlier.invoked
        for earlier, later in itertools.combinations(order, 2)
    )


def _explains(order: Sequence[Operation], stores: list[SequentialStore], last: int) -> bool:
    for operation in order:
        stores = [after for store in stores for after in _after(store, operation, last)]
        if not stores:
            return False
    return True


def _after(store: SequentialStore, operation: Operation, last: int) -> Iterator[SequentialStore]:
    message = operation.result or Result()
    revisions = (
        [message.revision] if message.revision is not None else range(store.revision + 1, last)
    )
    for revision in revisions:
        after = copy.deepcopy(store)
        if message.revision is not None:
            # Writes to other keys may have come between, so the revision may be any later one.
            if revision < store.revision:
                return
            after.revision = revision - 1 if revision > store.revision else revision
        result = after.do(operation.call, revision)
        wrote = after.keys != store.keys or after.revision == revision
        if message.revision is not None:
            if after.keys != store.keys and revision <= store.revision:
                return
            after.revision = revision
        if _fits(result, message):
            yield after
        if message.revision is None and not wrote:
            return


def _fits(result: Result, message: Result) -> bool:
    if None not in (message.succeeded, result.succeeded) and message.succeeded != result.succeeded:
        return False
    if not message.answers:
        return True
    return len(message.answers) == len(result.answers) and all(
        answer is None or _is_as_reported(done, answer)
        for done, answer in zip(result.answers, message.answers, strict=True)
    )


def _is_as_reported(done: object, answer: object) -> bool:
    match done, answer:
        case Found(None), Found(None):
            return True
        case Found(item), Found(reported) if item is not None and reported is not None:
            pairs = [
                (item.value, reported.value),
                (item.mod_revision, reported.mod_revision),
                (item.create_revision, reported.create_revision),
                (item.version, reported.version),
            ]
            return all(known == message or message is None for known, message in pairs)
        case Existed(), _:
            return done == answer
    return False
