"""The interface of the two ways to run an embedded node, and the errors that both raise."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Protocol

from metastore.client.errors import (
    BindFailed,
    DataDirectoryLocked,
    MetastoreError,
    NodeStopped,
    SettingsInvalid,
)

if TYPE_CHECKING:
    from metastore.engines.contract import RaftStatus
    from metastore.node.settings.schema import Settings


class Runner(Protocol):
    """Runs a node once. One thread calls `run`, and any thread may call the other methods."""

    def run(self, on_open: Callable[[str], None]) -> None:
        """Returns when the node has stopped. Calls `on_open` with the address for clients when the
        sockets are open."""
        ...

    def request_stop(self) -> None:
        """Makes `run` return soon, even if it has not begun yet."""
        ...

    def status(self) -> "RaftStatus":
        """May be called only after `on_open`."""
        ...

    def leave_to_parent(self) -> None:
        """Closes the copies of the node's descriptors. Must be called in a forked child."""
        ...


def settings_of(arguments: Mapping[str, Any]) -> "Settings":
    """Returns the checked settings, with absolute paths. Raises SettingsInvalid."""
    from metastore.node.settings.sources import combine

    with public_errors():
        return combine([("argument", arguments)])


@contextmanager
def public_errors() -> Iterator[None]:
    """Replaces each error of the node with a MetastoreError. The server packages cannot raise those
    themselves, because they do not import the client."""
    from metastore.node.exit_codes import ExitCode
    from metastore.node.failures import describe
    from metastore.node.storage import identity_errors

    try:
        yield
    except MetastoreError:
        raise
    except Exception as error:
        code, text = describe(error)
        if isinstance(error, identity_errors.DataDirectoryLocked):
            raise DataDirectoryLocked(text) from error
        classes = {ExitCode.CONFIGURATION: SettingsInvalid, ExitCode.NETWORK: BindFailed}
        raise classes.get(code, NodeStopped)(text) from error
