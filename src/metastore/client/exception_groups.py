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
