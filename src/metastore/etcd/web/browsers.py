"""Decides which requests from web browsers are accepted.

Any web page can send requests to a gateway that the browser can reach, for example on localhost.
Such a page must not be able to read or write keys. Browsers identify the page in the `Origin`
header, which other clients do not send.
"""

from collections.abc import Iterable
from ipaddress import ip_address
from urllib.parse import urlsplit

from aiohttp import web

from metastore.etcd.calls import ApiError, Status
from metastore.transport.protocol.detailed_status import MemberStatus

FOREIGN_PAGE = "metastore: cross-origin requests from web pages are not allowed"
UNSAFE_NAME = (
    "metastore: over plain http, browsers must use an IP address, a host name without a dot, or "
    "a gateway's advertised URL"
)
_LOOPBACK = ("localhost", "127.0.0.1", "::1")
_PORTS = {"http": 80, "https": 443}


class BrowserRules:
    """The origin rules of one server. `gateways` lists the URLs of all gateways in the cluster,
    because the dashboard fails over to another gateway."""

    def __init__(self) -> None:
        self.gateways: frozenset[str] = frozenset()
        self._origins: frozenset[str] = frozenset()

    def learn(self, members: Iterable[MemberStatus]) -> None:
        """Stores the URLs of the gateways from a member list."""
        texts = (member.client_urls for member in members)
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


def origin_of(url: str) -> str:
    """Returns scheme, host and port of a URL, or "" if it has none. All names of the loopback
    interface give the same origin."""
    try:
        parts = urlsplit(url)
        port = parts.port or _PORTS[parts.scheme]
    except ValueError, KeyError:
        return ""
    host = parts.hostname or ""
    return f"{parts.scheme}://{'localhost' if host in _LOOPBACK else host}:{port}"


def _is_safe(host: str) -> bool:
    """Returns whether an attacker cannot own this name. Public domain names contain a dot."""
    if "." not in host or host.endswith(".localhost"):
        return True
    try:
        ip_address(host)
    except ValueError:
        return False
    return True
