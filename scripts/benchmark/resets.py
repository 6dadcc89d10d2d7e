"""Resets the TCP connections between running nodes, one after the other, as a firewall can.

`ss --kill` (Linux, root) destroys one end of a connection. The kernel sends a reset to the other.
"""

import subprocess
from contextlib import suppress
from threading import Event

import psutil

from metastore.testing import LocalCluster

NEEDS = "it needs Linux with CONFIG_INET_DIAG_DESTROY, the program ss (iproute2), and root"


def reset_in_turn(cluster: LocalCluster, interval_s: float, is_over: Event) -> int:
    """Resets a connection in each interval. Returns the number of resets."""
    initial_members = cluster.node_ids  # a node that joins later can end at any moment
    turn = count = 0
    while not is_over.wait(interval_s):
        if ends := _ends(cluster, initial_members):
            count += _reset(*ends[turn % len(ends)])
        turn += 1
    return count


def _ends(cluster: LocalCluster, node_ids: list[int]) -> list[tuple[str, str]]:
    """Returns both ends of each connection to a peer socket, as local and remote address."""
    ports = {int(cluster.address(node_id, "peer").rpartition(":")[2]) for node_id in node_ids}
    ends = [
        (node_id, one.laddr.port in ports, one.raddr, one.laddr)
        for node_id in node_ids
        for one in psutil.Process(cluster.pid(node_id)).net_connections("tcp")
        if one.status == psutil.CONN_ESTABLISHED and ports & {one.laddr.port, one.raddr.port}
    ]
    return [(_text(local), _text(remote)) for *_, remote, local in sorted(ends)]


def _text(address: tuple[str, int]) -> str:
    return f"[{address[0]}]:{address[1]}" if ":" in address[0] else f"{address[0]}:{address[1]}"


def _reset(local: str, remote: str) -> bool:
    """Returns whether the connection was reset. ss lists only the sockets that it has destroyed."""
    command = ["ss", "--kill", "--tcp", "--numeric", "--no-header", "src", local, "dst", remote]
    with suppress(FileNotFoundError):
        done = subprocess.run(command, capture_output=True, text=True)
        return bool(done.stdout.strip()) and not done.stderr
    return False
