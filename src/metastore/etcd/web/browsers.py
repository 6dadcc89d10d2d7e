"""Decides which requests of web browsers are accepted.

Any web page can send requests to a gateway that the browser reaches, for example on localhost. Such
a page must neither read nor write keys. A browser names the page in the header `Origin`, and other
clients do not send this header.
"""

import hmac
from collections.abc import Iterable, Mapping
from ipaddress import ip_address
from typing import Any
from urllib.parse import urlsplit

from aiohttp import web

from metastore.etcd.calls import ApiError, Status
from metastore.etcd.web.incoming import caller_of

FOREIGN_PAGE = "metastore: requests of web pages from other origins are refused"
UNSAFE_NAME = (
    "metastore: over http, web pages may use only IP addresses, names without a dot, and the "
    "advertised URLs of the gateways"
)
NO_SECRET = "metastore: open the complete address that `metastore dashboard` has printed"
_LOOPBACK = ("localhost", "127.0.0.1", "::1")
_PORTS = {"http": 80, "https": 443}


class BrowserRules:
    """The rules of one server. `gateways` contains the URLs of all gateways of the cluster, because
    a page continues with another gateway if its own fails.

    With `secret`, every request needs this text as its token, except requests for `open_path` and
    the paths below it."""

    def __init__(self, *, secret: str = "", open_path: str = "") -> None:
        self.gateways: frozenset[str] = frozenset()
        self._origins: frozenset[str] = frozenset()
        self._secret = secret.encode()
        self._open_path = open_path

    def learn(self, members: Iterable[Mapping[str, Any]]) -> None:
        """Stores the URLs of the gateways from a member list."""
        texts = (str(member.get("client_urls", "")) for member in members)
        self.gateways = frozenset(
            url for text in texts for url in text.split(",") if origin_of(url)
        )
        self._origins = frozenset(map(origin_of, self.gateways))

    def check(self, request: web.BaseRequest) -> None:
        """Raises ApiError if the request may come from a page that must not use this server."""
        origin = request.headers.get("Origin")
        if origin is not None and origin_of(origin) not in self._origins:
            # An origin without a scheme and a host, such as "null", belongs to nobody.
            parts = urlsplit(origin if origin_of(origin) else "")
            if not parts.netloc or parts.netloc.lower() != request.headers.get("Host", "").lower():
                raise ApiError(Status.PERMISSION_DENIED, FOREIGN_PAGE)
            # The owner of a domain can point its name to any address, for example to 127.0.0.1.
            # The browser then treats a foreign page as a page of this server. TLS prevents this.
            if not request.secure and not _is_safe(parts.hostname or ""):
                raise ApiError(Status.PERMISSION_DENIED, UNSAFE_NAME)
        if self._secret and not self._is_open(request):
            token = caller_of(request).token.encode(errors="replace")
            if not hmac.compare_digest(token, self._secret):
                raise ApiError(Status.UNAUTHENTICATED, NO_SECRET)

    def _is_open(self, request: web.BaseRequest) -> bool:
        path = request.path
        is_below = path == self._open_path or path.startswith(f"{self._open_path}/")
        return request.method == "GET" and (is_below or path == "/")


def origin_of(url: str) -> str:
    """Returns scheme, host and port of a URL, or "" if it has none. All names of the loopback
    interface give the same origin."""
    try:
        parts = urlsplit(url)
        port = parts.port or _PORTS[parts.scheme]
    except (ValueError, KeyError):
        return ""
    host = parts.hostname or ""
    return f"{parts.scheme}://{'localhost' if host in _LOOPBACK else host}:{port}"


def _is_safe(host: str) -> bool:
    """Returns whether no stranger can own this name. Public domain names contain a dot."""
    if "." not in host or host.endswith(".localhost"):
        return True
    try:
        ip_address(host)
    except ValueError:
        return False
    return True
