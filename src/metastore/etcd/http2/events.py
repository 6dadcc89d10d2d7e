"""The events that ServerConnection.receive returns."""

from typing import Generic, NamedTuple, TypeAlias, TypeVar

from metastore.etcd.http2.frames import ErrorCode

T = TypeVar("T")


class Opened(NamedTuple, Generic[T]):
    """A request began. If `is_complete` is true, the request has no content."""

    stream_id: int
    request: T
    is_complete: bool


class Received(NamedTuple):
    """A part of the content of a request. The last part has `is_complete` and may be empty."""

    stream_id: int
    data: bytes
    is_complete: bool


class Abandoned(NamedTuple):
    """The stream was reset. Nothing can be sent on it any more."""

    stream_id: int


class Flushed(NamedTuple):
    """All data of a response has been sent, after some of the data had to wait."""

    stream_id: int


class Failed(NamedTuple):
    """The client broke a rule of HTTP/2. The caller writes the output and closes the connection."""

    code: ErrorCode
    reason: str


Event: TypeAlias = Opened[T] | Received | Abandoned | Flushed | Failed
