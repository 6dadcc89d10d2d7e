"""Looks into exception groups, in which a task group wraps the exceptions of an application."""

from collections.abc import Iterator


def leaves_of(error: BaseException) -> Iterator[BaseException]:
    """Yields the exceptions in an exception group, or else the exception itself."""
    pending = [error]
    while pending:
        if isinstance(error := pending.pop(), BaseExceptionGroup):
            pending += reversed(error.exceptions)
        else:
            yield error


def consists_of(error: BaseException, *kinds: type[BaseException]) -> bool:
    """Returns whether the exception, or every exception in the group, has one of these types."""
    return all(isinstance(leaf, kinds) for leaf in leaves_of(error))


def stems_from(error: BaseException, *kinds: type[BaseException]) -> bool:
    """Like `consists_of`, but also accepts an exception that was raised `from` such a one."""

    def has_cause(leaf: BaseException | None) -> bool:
        for _ in range(20):  # bounded, because exception chains can contain cycles
            if leaf is None or consists_of(leaf, *kinds):
                return leaf is not None
            leaf = leaf.__cause__
        return False

    return all(map(has_cause, leaves_of(error)))
