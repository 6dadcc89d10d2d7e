"""Constants and functions that the tests of the transport share."""

from collections.abc import Callable
from typing import Any

from metastore.testing.waiting import eventually
from metastore.transport.peers.peer_transport import PeerTransport

DEADLINE_S = 20.0
ANY_PORT = "tcp://127.0.0.1:*"
NOWHERE = "tcp://127.0.0.1:1"
CLUSTER = 9
DIRECTORY = 77

type Opener = Callable[..., PeerTransport]


def collect(drain: Callable[[], list[Any]], count: int) -> list[Any]:
    """Calls `drain` repeatedly until it has returned `count` items."""
    arrived: list[Any] = []

    def is_complete() -> bool:
        arrived.extend(drain())
        return len(arrived) >= count

    eventually("all items arrive", is_complete)
    return arrived


def meet(transport: PeerTransport, peers: dict[int, str]) -> None:
    addresses = {peer: [address] for peer, address in peers.items()}
    transport.set_members(addresses, dict.fromkeys(peers, 0), ())


def of_version(header: bytes, version: int) -> bytes:
    """Returns the header with another protocol version, which is its fifth byte."""
    return header[:4] + bytes((version,)) + header[5:]
