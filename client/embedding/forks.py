"""Takes the files and sockets of a node away from a forked child.

A child inherits every descriptor. It would keep the directory locked, the ports in use and the
connections open after the node has stopped. libzmq does not list its descriptors, so this
module recognizes them by their addresses.
"""

import os
import socket
import stat
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path

from metastore.transport.addresses import Address


def disconnect(descriptors: Iterable[int]) -> None:
    """Makes the descriptors refer to /dev/null. Their numbers must stay in use, because the objects
    that own them could otherwise close a new file of the child."""
    null = os.open(os.devnull, os.O_RDONLY)
    try:
        for descriptor in descriptors:
            os.dup2(null, descriptor, inheritable=False)
    finally:
        os.close(null)


def descriptors_of(
    files: Iterable[Path], listening: Collection[Address], dialed: Collection[Address]
) -> Iterator[int]:
    """Yields the descriptors of the files, of the sockets at a `listening` address including the
    accepted ones, and of the connections to a `dialed` address. The hosts must be IP addresses."""
    inodes: set[tuple[int, int]] = set()
    for path in files:
        with suppress(OSError):  # the node of the parent can delete a file at any time
            found = path.stat()
            inodes.add((found.st_dev, found.st_ino))
    for descriptor in map(int, os.listdir("/dev/fd")):
        with suppress(OSError):  # the listing had a descriptor, too
            found = os.fstat(descriptor)
            if (found.st_dev, found.st_ino) in inodes or (
                stat.S_ISSOCK(found.st_mode) and _has_address(descriptor, listening, dialed)
            ):
                yield descriptor


def _has_address(
    descriptor: int, listening: Collection[Address], dialed: Collection[Address]
) -> bool:
    """Raises OSError for another socket that is not connected."""
    # With a default timeout, the constructor would make the socket non-blocking in the parent, too.
    timeout_s = socket.getdefaulttimeout()
    socket.setdefaulttimeout(None)
    try:
        probe = socket.socket(fileno=descriptor)
    finally:
        socket.setdefaulttimeout(timeout_s)
    try:
        if probe.type != socket.SOCK_STREAM or probe.family not in (
            socket.AF_INET,
            socket.AF_INET6,
        ):
            return False
        return _is_among(probe.getsockname(), listening) or _is_among(probe.getpeername(), dialed)
    finally:
        probe.detach()


def _is_among(name: tuple[str, int], addresses: Collection[Address]) -> bool:
    host, port = name[:2]
    return any(
        address.port == port
        and (address.is_wildcard or ip_address(address.host).packed == ip_address(host).packed)
        for address in addresses
    )
