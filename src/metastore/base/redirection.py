"""The hook through which a test runner redirects the stores of a process.

The client reads the hook, and testing/redirection.py sets it. It lives in this low-level module
because pytest loads the plugin in every project, and most test runs never import the client.
"""

from typing import Any, Protocol


class Redirection(Protocol):
    def url(self) -> str:
        """Returns the URL to use instead of METASTORE_URL."""
        ...

    def adopt(self, client: Any) -> None:
        """Receives each new client, except namespaces."""
        ...

    def holds(self, dispatcher: Any) -> bool:
        """Returns True if this new job or consumer must not start now."""
        ...

    def frozen_s(self) -> float | None:
        """Returns the time of the test's Clock in seconds since 1970, or None without a Clock."""
        ...


active: Redirection | None = None
