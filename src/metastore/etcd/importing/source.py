"""Reads a running etcd: all keys at one revision, and the leases with their granted times.

First module of importing/. The module only reads. The size of a page is estimated from the keys of
the previous pages.
"""

import ssl
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from metastore.client.errors import (
    InvalidRequest,
    MetastoreError,
    PermissionDenied,
    Unavailable,
)
from metastore.etcd.calls import Status
from metastore.etcd.importing.grpc_client import ALPN, CallFailed, GrpcClient
from metastore.etcd.protocol.messages import rpc

PAGE_BYTES = 1 << 20  # the target size
PAGE_KEYS_FIRST, PAGE_KEYS_MAX = 16, 5000
KEY_OVERHEAD_BYTES = 48
LEASES_AT_ONCE = 64  # requests about leases at the same time
AUTH_OFF = "etcdserver: authentication is not enabled"
BAD_TOKEN = "etcdserver: invalid auth token"
COMPACTED = "etcdserver: mvcc: required revision has been compacted"


@dataclass(frozen=True, slots=True)
class SourceOptions:
    """The address of the source, and how to connect. `endpoint` is HOST:PORT, http://HOST:PORT or
    https://HOST:PORT. Without a scheme, https is used if any file is given."""

    endpoint: str
    ca_file: Path | None = None
    cert_file: Path | None = None
    key_file: Path | None = None
    user: str = ""
    password: str = ""
    timeout_s: float = 10.0


class Source:
    """A connection to the source, used as a context manager. The methods raise InvalidRequest,
    PermissionDenied, Unavailable, and OSError if a file cannot be read."""

    def __init__(self, options: SourceOptions) -> None:
        self._options = options
        self._client = _client_of(options)
        self._token = ""

    def __enter__(self) -> "Source":
        try:
            self._authenticate()
        except BaseException:
            self._client.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self._client.close()

    def revision(self, key: bytes) -> int:
        """Returns the current revision. `key` is any key that the user may read, even if it does
        not exist."""
        request = rpc.RangeRequest(key=key, count_only=True)
        return int(self._ask("KV/Range", request, rpc.RangeResponse).header.revision)

    def count(self, key: bytes, range_end: bytes, revision: int) -> int:
        request = rpc.RangeRequest(key=key, range_end=range_end, count_only=True, revision=revision)
        return int(self._ask("KV/Range", request, rpc.RangeResponse).count)

    def keys(self, key: bytes, range_end: bytes, revision: int) -> Iterator[Sequence[Any]]:
        """Yields pages of mvccpb.KeyValue in key order, all at `revision`."""
        limit = PAGE_KEYS_FIRST
        while True:
            request = rpc.RangeRequest(key=key, range_end=range_end, revision=revision, limit=limit)
            page = self._ask("KV/Range", request, rpc.RangeResponse)
            if page.kvs:
                yield page.kvs
            if not page.more or not page.kvs:
                return
            key = page.kvs[-1].key + b"\0"  # the smallest key after the last one
            limit = _next_limit(page, limit)

    def leases(self) -> list[int]:
        """Returns all leases of the source."""
        reply = self._ask("Lease/LeaseLeases", rpc.LeaseLeasesRequest(), rpc.LeaseLeasesResponse)
        return [lease.ID for lease in reply.leases]

    def granted(self, leases: Sequence[int]) -> Iterator[tuple[int, int]]:
        """Yields (lease, granted time to live in seconds) for each lease that still exists."""
        for start in range(0, len(leases), LEASES_AT_ONCE):
            chunk = leases[start : start + LEASES_AT_ONCE]
            requests = [rpc.LeaseTimeToLiveRequest(ID=lease) for lease in chunk]
            replies = self._ask_all("Lease/LeaseTimeToLive", requests, rpc.LeaseTimeToLiveResponse)
            for lease, reply in zip(chunk, replies, strict=True):
                if reply.TTL >= 0 and reply.grantedTTL > 0:
                    yield lease, int(reply.grantedTTL)

    # Calls

    def _ask(self, method: str, request: Any, reply_class: Any) -> Any:
        return self._ask_all(method, (request,), reply_class)[0]

    def _ask_all(self, method: str, requests: Sequence[Any], reply_class: Any) -> Sequence[Any]:
        """Repeats the requests once if the connection was lost or the token has expired."""
        try:
            return self._call(method, requests, reply_class)
        except CallFailed as error:
            if self._token and error.message == BAD_TOKEN:
                self._authenticate()
            elif error.code is not Status.UNAVAILABLE:
                raise self._translated(error) from None
        try:
            return self._call(method, requests, reply_class)
        except CallFailed as error:
            raise self._translated(error) from None

    def _call(self, method: str, requests: Sequence[Any], reply_class: Any) -> Sequence[Any]:
        replies = self._client.call(
            f"/etcdserverpb.{method}",
            [request.SerializeToString() for request in requests],
            self._options.timeout_s,
            ((b"token", self._token.encode()),) if self._token else (),
        )
        return [reply_class.FromString(reply) for reply in replies]

    def _authenticate(self) -> None:
        """Gets a token for the user. An etcd with disabled authentication needs no token."""
        options = self._options
        self._token = ""
        if not options.user:
            return
        request = rpc.AuthenticateRequest(name=options.user, password=options.password)
        try:
            (reply,) = self._call("Auth/Authenticate", (request,), rpc.AuthenticateResponse)
            self._token = reply.token
        except CallFailed as error:
            if error.message != AUTH_OFF:
                raise self._translated(error) from None

    def _translated(self, error: CallFailed) -> MetastoreError:
        text = f"{self._options.endpoint}: {error.message or error.code.name}"
        if error.code in (Status.UNAVAILABLE, Status.DEADLINE_EXCEEDED):
            return Unavailable(text)
        if error.code in (Status.PERMISSION_DENIED, Status.UNAUTHENTICATED):
            return PermissionDenied(text)
        if error.message == COMPACTED:
            return InvalidRequest(f"{text}: while it was read; begin again", Status.OUT_OF_RANGE)
        return InvalidRequest(text, error.code)


def _client_of(options: SourceOptions) -> GrpcClient:
    scheme, separator, rest = options.endpoint.partition("://")
    files = (options.ca_file, options.cert_file, options.key_file)
    uses_tls = scheme == "https" if separator else any(files)
    try:
        place = urlsplit(f"//{(rest if separator else scheme).rstrip('/')}")
        host, port = place.hostname, place.port
    except ValueError:
        host = port = None
    if (separator and scheme not in ("http", "https")) or not host or not port or place.path:
        raise InvalidRequest(
            f"{options.endpoint!r} is not an endpoint such as http://10.0.0.1:2379"
        )
    if not uses_tls:
        if any(files):
            raise InvalidRequest(f"{options.endpoint}: certificates are for https")
        return GrpcClient(host, port, None)
    if (options.cert_file is None) != (options.key_file is None):
        raise InvalidRequest("--cert and --key belong together")
    for path in filter(None, files):
        path.read_bytes()  # errors of ssl do not contain the name of the file
    tls = ssl.create_default_context(cafile=options.ca_file)
    tls.set_alpn_protocols(ALPN)
    if options.cert_file is not None:
        tls.load_cert_chain(options.cert_file, options.key_file)
    return GrpcClient(host, port, tls)


def _next_limit(page: Any, limit: int) -> int:
    """Returns the number of keys for the next page. The number grows slowly and shrinks at once,
    because large values may follow small ones."""
    size_bytes = sum(len(kv.key) + len(kv.value) + KEY_OVERHEAD_BYTES for kv in page.kvs)
    fitting = PAGE_BYTES * len(page.kvs) // size_bytes
    return max(1, min(fitting, limit * 2, PAGE_KEYS_MAX))
