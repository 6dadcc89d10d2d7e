"""The state that the threaded and the asyncio client share, and the limits of a request."""

import os
from collections.abc import Sequence
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import timedelta
from typing import Self, cast
from weakref import WeakValueDictionary

import zmq

from metastore.base import redirection
from metastore.client.arguments import (
    to_default_timeout,
    to_timeout,
)
from metastore.client.connections.client_keys import ClientSecurity
from metastore.client.connections.discovery import Discovery
from metastore.client.connections.driver import Driver
from metastore.client.connections.request import PendingRequest
from metastore.client.connections.sessions import HEADER_BYTES_MAX
from metastore.client.core.system_environment import SocketEnvironment
from metastore.client.core.target import Target, find_target
from metastore.client.errors import ClientMisused, InvalidRequest
from metastore.client.leases.background import BackgroundEnvironment
from metastore.client.leases.cancellation import CALLING
from metastore.client.leases.renewer import LeaseRenewer
from metastore.client.ops import Operation
from metastore.client.process.process_bound import ProcessBound
from metastore.client.requests.admission import as_accepted_work
from metastore.client.requests.namespace import WHOLE_STORE, Namespace
from metastore.transport.protocol import rules, schema
from metastore.transport.protocol.envelope import ReadLevel

TIMEOUT_S = 5.0
# Each request leaves space for a session header, which counts as one operation.
OPERATIONS_MAX = rules.OPERATIONS_MAX - 1
REQUEST_BYTES_MAX = schema.REQUEST_BYTES_MAX - HEADER_BYTES_MAX
# For the test kit; without namespaces. Unlike a WeakSet, it can be copied while threads add to it.
CLIENTS: WeakValueDictionary[int, BaseClient] = WeakValueDictionary()
# If False, a request that needs a higher cluster version raises WrongVersion at once.
AWAITS_UPGRADE = ContextVar("metastore_awaits_upgrade", default=True)


@dataclass(frozen=True, slots=True)
class Scope:
    """Passed instead of endpoints to create a client that shares another client's connections."""

    origin: BaseClient
    namespace: Namespace


class BaseClient(ProcessBound):
    """The state shared by the threaded and asyncio clients. This class sends no requests."""

    _namespace: Namespace
    _origin: Self | None  # for a namespace view, the original client; otherwise None
    _environment: BackgroundEnvironment
    _security: ClientSecurity | None
    _discovery: Discovery
    _driver: Driver
    _renewer: LeaseRenewer

    def __init__(
        self,
        endpoints: str | Sequence[str] | Target | Scope | None = None,
        *,
        timeout_s: float | timedelta = TIMEOUT_S,
        is_pinned: bool = False,
        use_sessions: bool = True,
        secret_file: str | os.PathLike[str] | None = None,
        context: zmq.Context[zmq.Socket[bytes]] | None = None,
        environment: BackgroundEnvironment | None = None,
    ) -> None:
        timeout_s = to_default_timeout(timeout_s)
        self._timeout_s = timeout_s
        self._use_sessions = use_sessions
        if isinstance(endpoints, Scope):
            origin = cast("Self", endpoints.origin)
            self._origin = origin
            self._namespace = endpoints.namespace
            self._environment = origin._environment
            self._security = origin._security
            self._discovery = origin._discovery
            self._driver = origin._driver
            self._renewer = origin._renewer
        else:
            self._origin = None
            self._namespace = WHOLE_STORE
            self._environment = environment or SocketEnvironment(context)
            target = find_target(endpoints, secret_file)
            self._security = target.security
            self._discovery = Discovery(target.endpoints, is_pinned)
            self._driver = Driver(self._environment, self._discovery, self._security)
            self._renewer = LeaseRenewer(self._driver, self._environment, timeout_s)
            CLIENTS[id(self)] = self
        self._set_up()
        if redirection.active and self._origin is None:
            redirection.active.adopt(self)

    def _set_up(self) -> None:
        """Adds the state that only one of the two clients has."""

    def __repr__(self) -> str:
        scope = f" namespace={self._namespace.prefix!r}" if self._namespace.prefix else ""
        closed = " closed" if self._renewer.is_closing else ""
        return f"<{type(self).__name__} of {self._discovery.addresses}{scope}{closed}>"

    @property
    def is_closed(self) -> bool:
        """Whether `close` has been called or the process is exiting."""
        return self._renewer.is_closing

    def namespace(self, prefix: str | bytes) -> Self:
        """Returns a client that adds `prefix` to every key and strips it from results.

        For example, `client.namespace("shop/").put("a", "1")` writes the key `shop/a`. The prefix
        applies to all calls, watches and recipes except `admin`, and namespaces can be nested.

        A namespace shares this client's connections and leases and is closed with it. Calling
        `close` on the namespace does nothing. A namespace is not a security boundary: use a token
        to deny access to other keys.
        """
        scope = Scope(self._origin or self, self._namespace.nested(prefix))
        return type(self)(scope, timeout_s=self._timeout_s, use_sessions=self._use_sessions)

    def _check_can_close(self) -> None:
        if self._origin is not None:
            raise ClientMisused(
                "a namespace cannot close its client; call run_until_stopped() on the client itself"
            )

    def _limit(self, timeout_s: float | timedelta | None) -> float:
        """Returns the seconds that a call may take. Raises InvalidRequest if `timeout_s` is not a
        duration."""
        return self._timeout_s if timeout_s is None else to_timeout(timeout_s)

    def _make_request(
        self, operations: Sequence[Operation], timeout_s: float | timedelta | None, level: ReadLevel
    ) -> PendingRequest:
        deadline = self._driver.now() + self._limit(timeout_s)
        if (runs := CALLING.get()) and any(one.is_accepted_work for one in runs):
            operations = as_accepted_work(operations)
        request = make_request(operations, deadline, level, use_sessions=self._use_sessions)
        request.awaits_upgrade = AWAITS_UPGRADE.get()
        return request


def make_request(
    operations: Sequence[Operation],
    deadline: float,
    level: ReadLevel,
    *,
    use_sessions: bool,
) -> PendingRequest:
    """Returns a request for the operations. `deadline` is in seconds of the driver's `now()`.
    Raises InvalidRequest if the request has too many operations or too many
    bytes.

    A request without operations is already done and must not be sent, because nodes refuse it."""
    if len(operations) > OPERATIONS_MAX:
        raise InvalidRequest(
            f"too many operations in one request: {len(operations)} (at most {OPERATIONS_MAX})"
        )
    request = PendingRequest(operations, level, deadline, use_sessions=use_sessions)
    if len(request.encoded) > REQUEST_BYTES_MAX:
        text = f"the request is {len(request.encoded)} bytes, but no node accepts more than "
        raise InvalidRequest(text + "10 MiB; split large values across several keys")
    if not operations:
        request.finish([])
    return request
