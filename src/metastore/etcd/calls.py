"""The common parts of all calls: the caller, the errors of a call, and its method."""

from collections.abc import Callable
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Any, NamedTuple, Protocol, TypeAlias

from metastore.transport.protocol.auth_ops import TokenHeader, UserHeader
from metastore.transport.protocol.envelope import ReadLevel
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
    """Raised when a call fails. Clients of etcd compare the text."""

    def __init__(self, code: Status, message: str) -> None:
        super().__init__(message)
        self.code = code
        self.message = message


class Refused(ApiError):
    """Raised if the caller lacks a valid credential or a permission. `user` is for the log, and is
    "" unless the name belongs to a user: a wrong name can be a password in the wrong field."""

    def __init__(self, code: Status, message: str, user: str = "") -> None:
        super().__init__(code, message)
        self.user = user


@dataclass(frozen=True, slots=True)
class Caller:
    """The sender of a call, as described by the call itself and by its connection."""

    token: str = field(default="", repr=False)  # from Authenticate or `metastore token create`
    certificate_name: str = ""  # common name of a verified client certificate
    requires_leader: bool = False  # `hasleader`: the stream ends when the node has no leader
    address: str = ""  # for logs
    has_certificate: bool = False  # a verified one, even if it names no user

    def with_metadata(self, token: str, requires_leader: bool) -> "Caller":
        """Returns the caller of one call on the connection that this caller describes."""
        name = self.certificate_name
        return Caller(token, name, requires_leader, self.address, self.has_certificate)


class DirectCall(Protocol):
    """A unary call that a service starts without a task."""

    def answer(self, outcome: Any) -> None:
        """Ends the call with a response, or with the exception that ended it. Has no effect after
        the end."""
        ...

    def has_ended(self) -> bool: ...


Start: TypeAlias = Callable[[Any, Caller, DirectCall], bool]
"""Starts a call without a task, which costs less. Returns False if only the coroutine function of
the method can serve this call. Raises ApiError."""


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
    public key of a token of `metastore token create`."""

    user: str
    auth_revision: int
    token_key: str = ""
    flags: int = 0  # of the UserHeader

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
        """Returns the user of the caller. LOCAL accepts the data of the own node, so no leader is
        needed. Raises ApiError if the token is not valid."""
        ...

    def known_or_none(self, caller: Caller) -> UserIdentity | None:
        """Returns the user of the caller, or None if `identity_of` has to ask the cluster."""
        ...

    async def refresh(self, level: ReadLevel = ReadLevel.LINEARIZABLE) -> None:
        """Reads the auth state again, because users or roles have changed."""
        ...
