"""Finds free ports on the loopback interface, for nodes that have no given address."""

import secrets
import socket
from collections.abc import Callable

HOST = "127.0.0.1"
PORTS_PER_NODE = 4
# Above the registered services and below the ports that Linux assigns to outgoing connections (from
# 32768). Otherwise a connecting peer could get the port on which another node is about to listen.
# The ports from 16000 on are left to metastore.testing, whose stopped nodes return to their ports.
_PORT_LOW, _PORT_HIGH = 10_300, 16_000
_PICK_ATTEMPTS_MAX = 10_000


def bind_error_or_none(port: int) -> OSError | None:
    with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as probe:
        # libzmq also sets this option, so a port in TIME_WAIT must count as free.
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((HOST, port))
        except OSError as error:
            return error
    return None


def is_free(port: int) -> bool:
    return bind_error_or_none(port) is None


def random_ports(count: int, free: Callable[[int], bool] = is_free) -> list[int]:
    """Returns free ports in runs of four consecutive ports, so that node addresses stay short."""
    chosen: list[int] = []
    for _ in range(_PICK_ATTEMPTS_MAX):
        if len(chosen) >= count:
            return sorted(chosen)[:count]
        first = _PORT_LOW + secrets.randbelow((_PORT_HIGH - _PORT_LOW) // 4) * 4
        ports = range(first, first + PORTS_PER_NODE)
        if first not in chosen and all(map(free, ports)):
            chosen += ports
    raise OSError(f"could not find {count} free ports between {_PORT_LOW} and {_PORT_HIGH}")
