"""Checks the header fields of a request (RFC 9113, section 8)."""

import re
from collections.abc import Sequence
from typing import NamedTuple

from metastore.etcd.http2.fields import Field

_PSEUDO = (b":method", b":scheme", b":path", b":authority")
_REQUIRED = _PSEUDO[:3]
_NAME = re.compile(rb"[a-z0-9!#$%&'*+.^_`|~-]+")
# Fields that control a connection of HTTP/1.1. HTTP/2 forbids them.
FORBIDDEN_FIELDS = frozenset(
    (b"connection", b"proxy-connection", b"keep-alive", b"transfer-encoding", b"upgrade")
)


class RequestMalformed(ValueError):
    """The request breaks a rule. Its stream is reset, and the connection continues."""


class Request(NamedTuple):
    """`fields` are the fields whose names do not begin with a colon, in their order."""

    method: bytes
    path: bytes
    fields: Sequence[Field]
    authority: bytes = b""


def read_request(fields: Sequence[Field]) -> Request:
    """Separates the pseudo-header fields from the others. Raises RequestMalformed."""
    pseudo: dict[bytes, bytes] = {}
    others: list[Field] = []
    for name, value in fields:
        if b"\0" in value or b"\n" in value or b"\r" in value:
            raise RequestMalformed(f"the value of {name!r} has a line break or a null")
        if name[:1] == b":":
            if others or name in pseudo or name not in _PSEUDO:
                raise RequestMalformed(f"the field {name!r} is unknown, repeated or too late")
            pseudo[name] = value
            continue
        if not _NAME.fullmatch(name):
            raise RequestMalformed(f"{name!r} is no name of a field")
        if name in FORBIDDEN_FIELDS or (name == b"te" and value != b"trailers"):
            raise RequestMalformed(f"HTTP/2 has no field {name!r}")
        others.append((name, value))
    if missing := [name for name in _REQUIRED if not pseudo.get(name)]:
        raise RequestMalformed(f"the field {missing[0]!r} is missing")
    return Request(
        pseudo[b":method"], pseudo[b":path"], tuple(others), pseudo.get(b":authority", b"")
    )
