"""Sockets with keys for the tests of zap.py, handshake_monitor.py and the servers."""

from contextlib import suppress
from functools import partial
from typing import Any

import zmq

from metastore.transport.dialing import connect_socket
from metastore.transport.encryption.curve_keys import CurveClient, CurveServer, Keys, new_keys
from metastore.transport.sockets import make_dealer, open_router
from metastore.transport.tests.helpers import ANY_PORT

SERVER = new_keys()
KNOWN = new_keys()
UNKNOWN = new_keys()
SIZES: dict[str, Any] = {"frame_bytes_max": 1000, "send_max": 8, "receive_max": 8}
WAIT_MS = 20_000


def listen(context: Any, domain: str = "client", monitor_hook: Any = None) -> tuple[Any, str]:
    monitor_hook = monitor_hook and partial(monitor_hook, domain=domain)
    return open_router(
        context, ANY_PORT, curve=CurveServer(SERVER, domain), monitor_hook=monitor_hook, **SIZES
    )


def connect(
    context: Any,
    address: str,
    keys: Keys | None = KNOWN,
    server_key: str = SERVER.public,
    routing_id: bytes = b"",
) -> Any:
    """Opens a DEALER. Without `keys`, it uses plaintext."""
    curve = None if keys is None else CurveClient(keys, server_key)
    dealer = make_dealer(context, routing_id=routing_id, is_encrypted=curve is not None, **SIZES)
    # Messages sent before the connection is established are queued.
    dealer.setsockopt(zmq.IMMEDIATE, 0)
    dealer.setsockopt(zmq.RCVTIMEO, WAIT_MS)
    connect_socket(dealer, address, curve)
    return dealer


def try_to_send(dealer: Any, *frames: bytes) -> None:
    """Sends a message if possible. After a refusal there is no connection to wait for."""
    with suppress(zmq.Again):
        dealer.send_multipart(frames, zmq.DONTWAIT)


def hears(router: Any) -> bytes | None:
    """Returns the last frame of the next message, or None if no message arrives in time."""
    return router.recv_multipart()[-1] if router.poll(WAIT_MS) else None
