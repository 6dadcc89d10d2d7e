"""The parts of HTTP that the JSON gateway and the dashboard share: server, caller and responses."""

import json
import logging
from collections.abc import Awaitable, Callable
from http import HTTPStatus
from typing import Any

from aiohttp import web
from aiohttp.http_exceptions import HttpProcessingError

from metastore.etcd import limits
from metastore.etcd.calls import ApiError, Caller, Status

JSON = "application/json"
NOT_FOUND = "404 page not found"
NOT_FOUND_OF_CALLS = "Not Found"  # etcd's 404 body for an unknown path under an API prefix
WRONG_METHOD = "Method Not Allowed"

# Headers of all responses. The pages that may use the API can come from another gateway of the
# cluster. Requests of all other pages are refused before they are carried out (browsers.py).
HEADERS = {
    "Access-Control-Allow-Methods": "POST, GET, OPTIONS, PUT, DELETE",
    "Access-Control-Allow-Origin": "*",
    "Access-Control-Allow-Headers": "accept, content-type, authorization",
    "Server": "metastore",
}
HTTP_STATUS = {
    Status.OK: 200,
    Status.CANCELLED: 408,
    Status.UNKNOWN: 500,
    Status.INVALID_ARGUMENT: 400,
    Status.DEADLINE_EXCEEDED: 504,
    Status.NOT_FOUND: 404,
    Status.ALREADY_EXISTS: 409,
    Status.PERMISSION_DENIED: 403,
    Status.RESOURCE_EXHAUSTED: 429,
    Status.FAILED_PRECONDITION: 400,
    Status.ABORTED: 409,
    Status.OUT_OF_RANGE: 400,
    Status.UNIMPLEMENTED: 501,
    Status.INTERNAL: 500,
    Status.UNAVAILABLE: 503,
    Status.DATA_LOSS: 500,
    Status.UNAUTHENTICATED: 401,
}
# etcd's gateway converts headers to gRPC metadata: `Grpc-Metadata-X` becomes `x`.
_TOKEN_HEADERS = ("Grpc-Metadata-token", "Authorization", "Grpc-Metadata-authorization")
_UNKNOWN_PEER = Caller()

_log = logging.getLogger("metastore.etcd.web")


def http_server(serve: Callable[[web.BaseRequest], Awaitable[web.StreamResponse]]) -> web.Server:
    """Returns the factory of the protocols for a Listener."""
    # The handler of a client that has left is cancelled, so that its watches end immediately.
    # Bodies are not decompressed, because etcd ignores their encoding.
    return web.Server(
        serve,
        handler_cancellation=True,
        keepalive_timeout=limits.KEEPALIVE_S,
        lingering_time=limits.LINGER_S,
        max_line_size=limits.HEADER_BYTES_MAX,
        max_field_size=limits.HEADER_BYTES_MAX,
        auto_decompress=False,
        access_log=None,
        logger=_OfConnections(_log, {}),
    )


def caller_of(request: web.BaseRequest) -> Caller:
    """Returns the caller, as described by the request's headers and its connection."""
    headers = request.headers
    token = next((headers[name] for name in _TOKEN_HEADERS if name in headers), "")
    transport = request.transport  # None if the client has left
    peer = getattr(transport and transport.get_protocol(), "peer", _UNKNOWN_PEER)
    return peer.with_metadata(token, headers.get("Grpc-Metadata-hasleader") == "true")


def json_bytes(value: Any) -> bytes:
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False).encode()


def json_response(value: Any, status: int = 200) -> web.Response:
    return web.Response(body=json_bytes(value), status=status, headers=HEADERS, content_type=JSON)


def plain(text: str, status: int = 200, allow: str = "") -> web.Response:
    """Returns a text for people and health probes, like Go's `http.Error`. `allow` is the HTTP
    method that is allowed."""
    headers = {**HEADERS, "X-Content-Type-Options": "nosniff"}
    if allow:
        headers["Allow"] = allow
    return web.Response(text=text, status=status, headers=headers, content_type="text/plain")


def error_response(error: ApiError, *, of_stream: bool = False) -> web.Response:
    """Returns the error of a call that has not sent anything yet."""
    body = last_line_of(error) if of_stream else error_line(error)
    return web.Response(
        body=body, status=HTTP_STATUS[error.code], headers=HEADERS, content_type=JSON
    )


def error_line(error: ApiError) -> bytes:
    return json_bytes({"error": error.message, "code": int(error.code), "message": error.message})


def last_line_of(error: ApiError) -> bytes:
    """Returns the last line of a stream that failed after it had begun."""
    status = HTTP_STATUS[error.code]
    inner = {
        "grpc_code": int(error.code),
        "http_code": status,
        "message": error.message,
        "http_status": HTTPStatus(status).phrase,
        "code": int(error.code),  # etcd 3.7 uses this name instead of grpc_code
    }
    return json_bytes({"error": inner}) + b"\n"


class _OfConnections(logging.LoggerAdapter[logging.Logger]):
    """Sets the log level for messages of the HTTP library. Exceptions of the gateway's code are
    errors. Invalid HTTP and clients that left are only debug messages."""

    def exception(self, msg: object, *args: object, exc_info: Any = True, **kwargs: Any) -> None:
        is_clients = isinstance(exc_info, HttpProcessingError | ConnectionError)
        self.log(
            logging.DEBUG if is_clients else logging.ERROR, msg, *args, exc_info=exc_info, **kwargs
        )
