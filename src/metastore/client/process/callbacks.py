"""The default for optional callbacks."""


def noop() -> None:
    """Does nothing."""
