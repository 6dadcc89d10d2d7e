"""Finds the names of this machine, and the address at which other machines reach it.

These functions use the host name, the resolver and the routes of the machine. They send nothing to
other nodes. checks.py and address_check.py use them.
"""

import errno
import socket
from collections.abc import Iterable

from metastore.transport.addresses import Address


def has_name(host: str) -> bool:
    """Returns whether `host` is the host name of this machine. One of the two may have a longer
    domain: a Kubernetes pod with the host name metastore-0 is metastore-0.metastore for others."""
    names = (f"{name.lower().rstrip('.')}." for name in (host, socket.gethostname()))
    short, long = sorted(names, key=len)
    return Address(host, 0).is_name and long.startswith(short)


def has_address(host: str) -> bool:
    """Returns whether `host` resolves to an IP address of this machine."""
    return any(map(_can_listen, resolve(host)))


def is_this_machine(host: str) -> bool:
    return has_name(host) or has_address(host)


def resolve(host: str) -> list[str]:
    """Returns the IP addresses of `host`, or none if the name does not resolve."""
    try:
        results = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except OSError, UnicodeError:
        return []
    return list(dict.fromkeys(str(result[4][0]) for result in results))


def bindable(host: str) -> list[str]:
    """Returns the IP addresses of `host` in the version that resolve_bind_address prefers."""
    found = resolve(host)
    return [ip for ip in found if ":" not in ip] or found


def listening_host(host: str) -> str:
    """Returns where a node must listen so that others reach it at `host`.

    The result is "*" for a name that does not show the right interface. Debian maps the own host
    name to 127.0.1.1, and the name of a new pod does not resolve yet, or resolves to the old
    pod."""
    address = Address(host, 0)
    if not address.is_name or address.is_loopback:
        return host
    found = bindable(host)
    is_clear = len(found) == 1 and not Address(found[0], 0).is_loopback and _can_listen(found[0])
    return host if is_clear else "*"


def host_towards(others: Iterable[Address]) -> str:
    """Returns the IP address of this machine on the route to one of `others`, or "" if there is no
    route. Returns a loopback address only if all of them are reached through the loopback."""
    sources = (_source(ip, other.port) for other in others for ip in resolve(other.host))
    hosts = [Address(source, 0) for source in sources if source]
    return min(hosts, key=lambda own: (own.is_loopback, own.is_ipv6)).host if hosts else ""


def _source(ip: str, port: int) -> str:
    try:
        with _socket(ip, socket.SOCK_DGRAM) as probe:
            probe.connect((ip, port))  # a UDP connect sends nothing; it only selects the route
            return str(probe.getsockname()[0])
    except OSError:
        return ""


def _can_listen(ip: str) -> bool:
    try:
        with _socket(ip, socket.SOCK_STREAM) as probe:
            probe.bind((ip, 0))
    except OSError as error:
        return error.errno == errno.EADDRINUSE  # EADDRINUSE: the IP is local but has no free port
    return True


def _socket(ip: str, kind: int) -> socket.socket:
    return socket.socket(socket.AF_INET6 if ":" in ip else socket.AF_INET, kind)
