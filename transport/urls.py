"""Converts between etcd's URLs ("http://host:port") and MetaStore's addresses ("tcp://host:port").

Read together with addresses.py. A URL must not contain a path or a user. The functions only parse
text and do not connect.
"""

from collections.abc import Sequence
from typing import NamedTuple
from urllib.parse import urlsplit

from metastore.transport.addresses import (
    Address,
    parse_bind_address,
    parse_connect_address,
    socket_path_or_none,
)
from metastore.transport.errors import BadAddress

SCHEMES = ("http", "https")
TLS_SCHEMES = ("https", "unixs")
_EXPECTED = "must look like http://HOST:PORT or https://HOST:PORT"


class Url(NamedTuple):
    scheme: str
    host: str
    port: int

    @property
    def address(self) -> Address:
        return Address(self.host, self.port)


def parse_url(text: str) -> Url:
    """Parses the URL of a server to connect to. Raises BadAddress if the URL is not valid."""
    url = parse_listen_url(text)
    parse_connect_address(str(url.address))
    return url


def parse_listen_url(text: str) -> Url:
    """Parses a URL to listen on. Port 0 means any free port, and host "*" means all interfaces. As
    in etcd, a port is required and a path is not allowed. Raises BadAddress if the URL is not
    valid."""
    try:
        parts = urlsplit(text)
        host, port = parts.hostname, parts.port
    except ValueError as error:
        raise BadAddress(f"URL {text!r}: {error}") from None
    after_scheme = text.partition("://")[2]
    if parts.scheme not in SCHEMES or not host or port is None or after_scheme != parts.netloc:
        raise BadAddress(f"URL {text!r}: {_EXPECTED}")
    if "@" in after_scheme:
        raise BadAddress(f"URL {text!r}: {_EXPECTED}, without a user")
    address = parse_bind_address(str(Address(host, port)))
    return Url(parts.scheme, address.host, address.port)


def split_urls(text: str) -> Sequence[str]:
    """Splits a comma-separated list of URLs. Returns each URL once, in the given order.
    Raises BadAddress if one of them is not a valid URL to connect to."""
    found = tuple(dict.fromkeys(part.strip() for part in text.split(",") if part.strip()))
    for url in found:
        if socket_path_or_none(url) is None:
            parse_url(url)
    return found


def names_address(urls: str, address: str) -> bool:
    """Returns whether one of the comma-separated URLs has the host and the port of `address`.
    Raises BadAddress if one of them is not valid."""
    return any(str(parse_url(url).address) == address for url in split_urls(urls))


def peer_url(address: str, scheme: str = "http") -> str:
    """Returns a URL for the peer socket at `address`, for a member that was given none. Peer
    sockets do not support HTTP, and etcd's clients do not connect to peer URLs."""
    return f"{scheme}://{address.removeprefix('tcp://')}"
