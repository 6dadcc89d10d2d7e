"""The address of a node, and the addresses of single sockets.

Users name a node by one address, HOST or HOST:PORT (NodeAddress). Its four sockets follow from it.
Sockets and member records use the form of ZeroMQ, "tcp://host:port" (Address).

To connect, dialing.py resolves a host name at every attempt. To listen, this module resolves the
host name once: libzmq refuses to listen on a name, and the reason that it gives is unhelpful.

Servers for HTTP and gRPC have URLs as in etcd, "http://host:port" (HttpUrl).
"""

import errno
import ipaddress
import os
import socket
import stat
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import lru_cache
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

from metastore.transport.errors import BadAddress, ListenFailed

DEFAULT_PORT = 7001
DEFAULT_ADDRESS = f"127.0.0.1:{DEFAULT_PORT}"
_PORT_MAX = 65_535
_SCHEME = "tcp://"
INPROC = "inproc://"  # the scheme of sockets that only their own process can reach
# The sockets in a folder of `metastore.open`: for requests (local_socket.py), and for the status.
FOLDER_SOCKET, FOLDER_STATUS, FOLDER_ALIVE = "socket", "status", "alive"
_LOCAL, IPC = "unix://", "ipc://"
_HOST_CHARACTERS_MAX = 255

SCHEMES = ("http", "https")
TLS_SCHEMES = ("https", "unixs")
_EXPECTED = "must look like http://HOST:PORT or https://HOST:PORT"


@dataclass(frozen=True, slots=True)
class Address:
    """A host and a port. To listen, port 0 means any free port and host "*" every interface."""

    host: str
    port: int

    @property
    def is_ipv6(self) -> bool:
        return ":" in self.host

    @property
    def is_name(self) -> bool:
        """Returns whether the host is a name, which must be resolved."""
        if self.host == "*":
            return False
        try:
            ipaddress.ip_address(self.host)
        except ValueError:
            return True
        return False

    @property
    def is_wildcard(self) -> bool:
        """Returns whether the host stands for every interface ("*", 0.0.0.0 or [::]).

        Another machine cannot connect to such an address."""
        try:
            return self.host == "*" or ipaddress.ip_address(self.host).is_unspecified
        except ValueError:
            return False  # the host is a name, not an IP address

    @property
    def is_loopback(self) -> bool:
        """Returns whether only this machine can connect to the address."""
        try:
            return ipaddress.ip_address(self.host).is_loopback
        except ValueError:
            return self.host == "localhost"

    @property
    def seen_from_here(self) -> Address:
        """Returns the address at which this machine reaches a socket that listens here."""
        if not self.is_wildcard:
            return self
        # A socket that listens on a wildcard accepts IPv4 connections, even with "[::]".
        return replace(self, host="127.0.0.1")

    def __str__(self) -> str:
        host = f"[{self.host}]" if self.is_ipv6 else self.host
        return f"{_SCHEME}{host}:{self.port or '*'}"


class NodeAddress(NamedTuple):
    """The four sockets of a node, each as "tcp://host:port". `str` returns the shortest text that
    parse_node_address reads, or "" if the sockets are not known yet."""

    peer: str
    client: str
    status: str
    snapshot: str

    @classmethod
    def at(cls, host: str, ports: Sequence[int]) -> NodeAddress:
        return cls(*(str(Address(host, port)) for port in ports))

    @property
    def host(self) -> str:
        """The host of the peer socket."""
        return _parse(self.peer).host

    @property
    def ports(self) -> tuple[int, ...]:
        return tuple(_parse(text).port for text in self)

    def __str__(self) -> str:
        try:
            first, *others = map(_parse, self)
        except BadAddress:
            return ""
        if others == [Address(first.host, port) for port in _ports_from(first.port)[1:]]:
            return _short(first)
        parts = (str(other.port) if other.host == first.host else _short(other) for other in others)
        return "+".join((_short(first), *parts))


def parse_node_address(text: str) -> NodeAddress:
    """Returns the sockets of the node to connect to. Raises BadAddress.

    The text is HOST or HOST:PORT, with or without "tcp://". The peer, client, status and snapshot
    sockets are at PORT to PORT + 3. Other ports are spelled out in this order: HOST:P1+P2+P3+P4. A
    socket on another host has HOST:PORT instead of its port."""
    address = parse_listen_address(text)
    if any(part.host == "*" or part.port == 0 for part in map(_parse, address)):
        raise BadAddress(f"address {text!r}: needs a host and a port, not a wildcard")
    return address


def parse_listen_address(text: str, ports: Sequence[int] = ()) -> NodeAddress:
    """Like parse_node_address, but port 0 means any free port, and host "*" every interface. A text
    without a port gets the four `ports`, or else the default ones."""
    if not isinstance(text, str):
        raise BadAddress(f"address {text!r}: must be a string like HOST or HOST:PORT")
    first, *others = text.removeprefix(_SCHEME).split("+")
    if not others and (":" not in first or first.endswith("]")):
        return NodeAddress.at(_parse_host(text, first), ports or _ports_from(DEFAULT_PORT))
    if len(others) not in (0, 3) or ":" not in first:
        raise BadAddress(f"address {text!r}: needs one port, or four as in HOST:P1+P2+P3+P4")
    peer = _parse_host_and_port(text, first)
    if others:
        rest = (
            _parse_host_and_port(text, part)
            if ":" in part
            else Address(peer.host, _parse_port(text, part))
            for part in others
        )
        return NodeAddress(str(peer), *map(str, rest))
    if peer.port > _PORT_MAX - 3:
        raise BadAddress(
            f"address {text!r}: a node needs four ports, none of them above {_PORT_MAX}"
        )
    return NodeAddress.at(peer.host, _ports_from(peer.port))


def address_for_client(client: str) -> str:
    """Returns a node address with which a client connects to the socket `client`. Its other sockets
    may be wrong, so it is only good for clients. Returns "" if `client` is malformed, and the
    path of the folder for a folder's socket."""
    if (folder := folder_or_none(client)) is not None:
        return str(folder)
    try:
        address = parse_connect_address(client)
    except BadAddress:
        return ""
    if 1 < address.port <= _PORT_MAX - 2:
        return _short(replace(address, port=address.port - 1)).removesuffix(f":{DEFAULT_PORT}")
    return str(NodeAddress(client, client, client, client))


def folder_endpoint(folder: Path) -> str:
    """Returns the endpoint at which a client reaches the node of a folder."""
    return f"{_LOCAL}{folder}"


def folder_status(folder: Path) -> str:
    """Returns the address of the status socket in a folder."""
    return f"{IPC}{folder / FOLDER_STATUS}"


def folder_or_none(endpoint: str) -> Path | None:
    """Returns the folder of a `folder_endpoint`, and None for any other endpoint."""
    return Path(endpoint.removeprefix(_LOCAL)) if endpoint.startswith(_LOCAL) else None


def _ports_from(port: int) -> list[int]:
    return [port and port + distance for distance in range(4)]


def _short(address: Address) -> str:
    host = f"[{address.host}]" if address.is_ipv6 else address.host
    return f"{host}:{address.port}"


def parse_connect_address(text: str) -> Address:
    """Returns the address of a socket to connect to.

    Raises BadAddress if the text does not contain exactly one host and one port."""
    address = _parse(text)
    if address.host == "*" or address.port == 0:
        raise BadAddress(f"address {text!r}: needs a host and a port, not a wildcard")
    return address


def parse_bind_address(text: str) -> Address:
    """Returns the address of a socket to listen on. Raises BadAddress if the text is malformed.

    Port "*" or 0 means any free port, and host "*" means every interface."""
    return _parse(text)


def _parse(text: str) -> Address:
    if not isinstance(text, str) or not text.startswith(_SCHEME) or text.count(":") < 2:
        raise BadAddress(f"address {text!r}: must look like tcp://host:port")
    return _parse_host_and_port(text, text.removeprefix(_SCHEME))


@lru_cache(maxsize=256)  # a new client parses the addresses of each member many times
def _parse_host_and_port(text: str, part: str) -> Address:
    """`part` is the piece to parse. Errors show the whole `text`."""
    if part.partition(":")[2].startswith("//"):  # a URL with an unsupported scheme
        raise BadAddress(f"address {text!r}: must look like HOST or HOST:PORT")
    host, _, port = part.rpartition(":")
    # Without brackets, the last group of an IPv6 address looks like a port.
    return Address(_parse_host(text, part if _is_ipv6(part) else host), _parse_port(text, port))


def _parse_host(text: str, host: str) -> str:
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
        if not _is_ipv6(host):
            raise BadAddress(f"address {text!r}: {host!r} is not an IPv6 address")
    elif ":" in host:
        if _is_ipv6(host.partition("%")[0]):
            raise BadAddress(f"address {text!r}: an IPv6 address must be enclosed in [brackets]")
        raise BadAddress(
            f"address {text!r}: is not a single address; separate addresses with commas"
        )
    is_legal = all(c.isalnum() or c in "-._*:" for c in host)
    # The resolver would read a forgotten host, as in "7001", as the IP address 0.0.27.89.
    if not 0 < len(host) <= _HOST_CHARACTERS_MAX or not is_legal or host.isdigit():
        raise BadAddress(f"address {text!r}: {host!r} is not a host name")
    return host


def _parse_port(text: str, port: str) -> int:
    if port == "*":
        return 0
    if not (port.isascii() and port.isdigit()) or len(port) > 5 or int(port) > _PORT_MAX:
        raise BadAddress(f"address {text!r}: port {port!r} is not a number from 0 to {_PORT_MAX}")
    return int(port)


def _is_ipv6(host: str) -> bool:
    try:
        socket.inet_pton(socket.AF_INET6, host)
    except OSError, ValueError:
        return False
    return True


def resolve_bind_address(text: str) -> Address:
    """Returns the address to listen on, with an IP address as its host.

    Uses the IPv4 address if a host name has addresses of both IP versions. Raises ListenFailed if
    the text is malformed or the host name does not resolve."""
    try:
        address = parse_bind_address(text)
    except BadAddress as error:
        raise ListenFailed(text, str(error)) from None
    if not address.is_name:
        return address
    try:
        results = socket.getaddrinfo(address.host, None, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError) as error:
        raise ListenFailed(text, f"{address.host!r} does not resolve: {error}") from None
    ipv4_results = [result for result in results if result[0] == socket.AF_INET]
    return Address(str((ipv4_results or results)[0][4][0]), address.port)


def check_listening(text: str) -> None:
    """Raises ListenFailed if a socket cannot listen at the address now. Port 0 always succeeds.
    The address can also be the URL of a Unix socket."""
    if (path := socket_path_or_none(text)) is not None:
        try:
            check_socket_path(path)
        except OSError as error:
            raise ListenFailed(text, error.strerror or str(error)) from None
    elif resolve_bind_address(text).port:
        listen(text).close()


def socket_path_or_none(url: str) -> str | None:
    """Returns the file of unix://PATH, or of unixs://PATH, which has TLS. As in etcd,
    unix://localhost:2379 is a file in the current directory. Returns None for other texts."""
    scheme, _, path = url.partition("://")
    return path if scheme in ("unix", "unixs") and path and "\0" not in path else None


def check_socket_path(path: str) -> None:
    """Raises OSError unless the path is free, or is a Unix socket whose process has ended."""
    os.stat(os.path.dirname(path) or ".")
    with socket.socket(socket.AF_UNIX) as probe:
        probe.setblocking(False)
        try:
            probe.connect(path)
        except FileNotFoundError:
            return
        except ConnectionRefusedError:
            if stat.S_ISSOCK(os.stat(path).st_mode):
                return
    raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))


def listen(text: str) -> socket.socket:
    """Returns a TCP socket that listens at the address. Raises ListenFailed."""
    address = resolve_bind_address(text)
    is_every = address.host == "*"
    has_both = is_every and socket.has_dualstack_ipv6()
    family = socket.AF_INET6 if address.is_ipv6 or has_both else socket.AF_INET
    host_and_port = ("" if is_every else address.host, address.port)
    try:
        return socket.create_server(host_and_port, family=family, dualstack_ipv6=has_both)
    except OSError as error:
        # Use only the error number: the full text of the error would repeat the address.
        raise ListenFailed(text, os.strerror(error.errno) if error.errno else str(error)) from None


class HttpUrl(NamedTuple):
    scheme: str
    host: str
    port: int

    @property
    def address(self) -> Address:
        return Address(self.host, self.port)


def parse_url(text: str) -> HttpUrl:
    """Parses the URL of a server to connect to. Raises BadAddress if the URL is not valid."""
    url = parse_listen_url(text)
    parse_connect_address(str(url.address))
    return url


def parse_listen_url(text: str) -> HttpUrl:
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
        raise BadAddress(f"URL {text!r}: {_EXPECTED}, without a user name or password")
    address = parse_bind_address(str(Address(host, port)))
    return HttpUrl(parts.scheme, address.host, address.port)


def bind_address_of(url: str, urls: Sequence[str]) -> Address:
    """Returns where to listen for `url`, which is one of `urls`. As in ZeroMQ and etcd, [::] also
    accepts IPv4, unless the port is 0 or another URL needs it."""
    address = parse_listen_url(url).address
    ports = [parse_listen_url(one).port for one in urls if socket_path_or_none(one) is None]
    has_both = address.host == "::" and address.port and ports.count(address.port) == 1
    return Address("*", address.port) if has_both else address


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
