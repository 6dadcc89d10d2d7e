"""Types that all calls share: the caller, the errors and the method."""

from collections.abc import Callable
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Any, NamedTuple, Protocol

from metastore.transport.protocol.auth_ops import TokenHeader, UserHeader
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.operations import Operation


class Status(IntEnum):
    """The gRPC status codes that etcd uses."""

    OK = 0
    CANCELLED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16

    @property
    def go_name(self) -> str:
        """The name in Go, such as "InvalidArgument", which etcd uses in metrics and errors."""
        special = {Status.OK: "OK", Status.CANCELLED: "Canceled"}
        return special.get(self) or self.name.title().replace("_", "")


class ApiError(Exception):
    """Raised when a call fails. etcd clients match on the message text, but the gateway itself
    uses `reason`, which it has if a node refused an operation."""

    def __init__(self, code: Status, message: str, reason: Reason | None = None) -> None:
        super().__init__(message)
        self.code = code
        self.message = message
        self.reason = reason


class AuthError(ApiError):
    """Raised if the caller lacks a valid credential or a permission.

    `user` is for the log. It is "" unless the user exists, because an unknown name may be a
    password typed into the wrong field.
    """

    def __init__(self, code: Status, message: str, user: str = "") -> None:
        super().__init__(code, message)
        self.user = user


@dataclass(frozen=True, slots=True)
class Caller:
    """The sender of a call, as described by the call itself and by its connection."""

    # A token issued by Authenticate or by `metastore token create`.
    token: str = field(default="", repr=False)
    certificate_name: str = ""  # common name of a verified client certificate
    # Set by etcd's `hasleader` metadata, which ends a stream when the node has no leader.
    requires_leader: bool = False
    address: str = ""  # the client's address, used in logs
    # Whether the client presented a verified certificate, with or without a common name.
    has_certificate: bool = False

    def with_metadata(self, token: str, requires_leader: bool) -> Caller:
        """Returns the caller of one call on the connection that this caller describes."""
        # A bare "Bearer " is kept as an invalid token, because an empty token means anonymous.
        token = token.removeprefix("Bearer ") or token
        name = self.certificate_name
        return Caller(token, name, requires_leader, self.address, self.has_certificate)


class DirectCall(Protocol):
    """A unary call that a service starts without a task."""

    def answer(self, outcome: Any) -> None:
        """Completes the call with a response or an exception. Does nothing if the call has already
        finished."""
        ...

    def has_ended(self) -> bool: ...


type Start = Callable[[Any, Caller, DirectCall], bool]
"""Starts a call without the cost of a task. Returns False if the call has to go through the
method's coroutine function. Raises ApiError."""


class Method(NamedTuple):
    service: str  # full name: "etcdserverpb.KV"
    name: str
    request_class: Any
    takes_stream: bool
    sends_stream: bool
    handler: Callable[..., Any]
    start: Start | None = None

    @property
    def is_stream(self) -> bool:
        return self.takes_stream or self.sends_stream

    @property
    def path(self) -> str:
        return f"/{self.service}/{self.name}"


class UserIdentity(NamedTuple):
    """A caller as the node identifies it. `user` is "" for an anonymous caller. `token_key` is the
    public key of a token from `metastore token create`."""

    user: str
    auth_revision: int
    token_key: str = ""
    flags: int = 0  # UserFlag bits, passed to the node in the request's UserHeader

    @property
    def header(self) -> Operation:
        if self.token_key:
            return TokenHeader(self.token_key)
        return UserHeader(self.user, self.auth_revision, self.flags)


NOBODY = UserIdentity("", 0)


class Access(Protocol):
    """Identifies callers. Implemented by access/authenticator.py."""

    async def identity_of(
        self, caller: Caller, level: ReadLevel = ReadLevel.LINEARIZABLE
    ) -> UserIdentity:
        """Returns the caller's identity. LOCAL trusts the local node's data, so no leader is
        needed. Raises ApiError if the token is invalid."""
        ...

    def without_unneeded_login(self, caller: Caller) -> Caller:
        """Drops a login token unchecked if the cache says that auth is disabled. etcd does this for
        keep-alives, the status and the member list."""
        ...

    def known_or_none(self, caller: Caller) -> UserIdentity | None:
        """Returns the caller's identity, or None if `identity_of` has to query the cluster."""
        ...

    async def refresh(self, level: ReadLevel = ReadLevel.LINEARIZABLE) -> None:
        """Reloads the auth state after users or roles have changed."""
        ...
