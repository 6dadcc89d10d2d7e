"""Stores the IP address that a node without `address` has found on its route to `join`.

The names in `join` can stop resolving after the node has joined. The member list has the node's
address, too, but the settings must be complete before the engine is opened.
"""

from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path

from metastore.engines.disk.files import UNFINISHED, Files

ROUTED_HOST_FILE = "routed-host"


def read(data_dir: Path) -> str:
    """Returns the stored IP address, or "" if there is no valid one."""
    with suppress(OSError, ValueError):
        return str(ip_address((data_dir / ROUTED_HOST_FILE).read_text("ascii").strip()))
    return ""


def write(data_dir: Path, host: str) -> None:
    """Stores the IP address durably. The caller must have locked the directory. Raises OSError."""
    if host != read(data_dir):
        (data_dir / (ROUTED_HOST_FILE + UNFINISHED)).unlink(missing_ok=True)
        Files().write_atomically(data_dir / ROUTED_HOST_FILE, [f"{host}\n".encode()])
