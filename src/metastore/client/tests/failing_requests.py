"""Makes single requests of a simulated client fail, and counts requests."""

from collections.abc import Callable
from typing import Any

from metastore import Client


def fail_next(client: Client, error: BaseException, *, is_applied: bool = False) -> None:
    """Lets the next request of the program raise the error. The renewer is not affected."""
    perform = client._perform

    def fail(*arguments: Any) -> Any:
        client._perform = perform  # type: ignore[method-assign]
        if is_applied:
            perform(*arguments)
        raise error

    client._perform = fail  # type: ignore[method-assign, assignment]


def count_requests(client: Any) -> Callable[[], int]:
    """Returns a function that returns how many requests the program has made since this call."""
    perform, requests = client._perform, []

    def counted(*arguments: Any) -> Any:
        requests.append(None)
        return perform(*arguments)

    client._perform = counted
    return requests.__len__


def keys_of(client: Client) -> list[bytes]:
    return [item.key for item in client.range("", prefix=True).items]
