"""Reads the caller and the time limit of a call from its HTTP headers.

etcd's gateway converts the headers to gRPC metadata: `Authorization` keeps its name, and
`Grpc-Metadata-X` becomes `x`.
"""

from collections.abc import Mapping

from aiohttp import web

from metastore.etcd.calls import ApiError, Caller, Status
from metastore.etcd.listener.peers import Peer

TIMEOUT = "Grpc-Timeout"
_METADATA = "Grpc-Metadata-"
TOKEN, TOKEN_OF_HTTP, HAS_LEADER = "token", "authorization", "hasleader"
_UNITS_S = {"H": 3600.0, "M": 60.0, "S": 1.0, "m": 1e-3, "u": 1e-6, "n": 1e-9}
_DIGITS_MAX = 8  # as in gRPC
_UNKNOWN_PEER = Peer("")


def caller_of(request: web.BaseRequest) -> Caller:
    """Returns the caller. A token of Authenticate has no word like `Bearer` before it."""
    headers = request.headers
    token = headers.get(_METADATA + TOKEN)
    if token is None:
        token = headers.get(TOKEN_OF_HTTP)
    if token is None:
        token = headers.get(_METADATA + TOKEN_OF_HTTP, "")
    transport = request.transport  # None if the client has left
    peer = getattr(transport and transport.get_protocol(), "peer", _UNKNOWN_PEER)
    return Caller(
        token=token,
        certificate_name=peer.certificate_name,
        has_certificate=peer.has_certificate,
        requires_leader=headers.get(_METADATA + HAS_LEADER) == "true",
        address=request.remote or "",
    )


def timeout_s_of(headers: Mapping[str, str]) -> float | None:
    """Returns the time limit in seconds, or None if there is no limit. Raises ApiError if the
    header is not a valid time."""
    text = headers.get(TIMEOUT, "")
    if not text:
        return None
    digits, unit = text[:-1], text[-1]
    is_number = digits.isascii() and digits.isdigit() and len(digits) <= _DIGITS_MAX
    if not is_number or unit not in _UNITS_S:
        raise ApiError(Status.INVALID_ARGUMENT, f"invalid grpc-timeout: {text}")
    return int(digits) * _UNITS_S[unit] or None
