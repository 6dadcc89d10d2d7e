#!/usr/bin/env python3
"""Requests the RaftStatus of nodes with a plain REQ socket, and prints a table or JSON.

    python3 scripts/zmq_status.py HOST[:PORT] [ADDRESS ...] [--json] [--watch]
                                  [--secret-file PATH]

Each address is a node's host and base port. The node's status socket is at PORT + 2. You
can also give the status socket itself, as the launcher prints it: tcp://HOST:PORT.

If the cluster has a secret, pass the secret file or set METASTORE_URL to a token URL. Exit codes:
0 every node replied; 1 a node did not reply within two seconds; 2 usage error. To check the
cluster's health, use `metastore status`.
"""

import argparse
import json
import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from socket import gethostbyname
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

from support import environment

if TYPE_CHECKING:  # the packages exist only after environment.enter()
    from metastore.client.connections.client_keys import ClientSecurity
    from metastore.transport.encryption.curve_keys import CurveClient

TIMEOUT_MS = 2000
WATCH_SECONDS = 1.0
NO_REPLY = (
    "No status socket replied at {}.\n"
    "This script expects a node's base port, as in the launcher's \"address\" column, and "
    "adds 2 to get the status port. To give the status port itself, write tcp://HOST:PORT.\n"
    "A cluster with a secret replies only if you pass that secret with --secret-file."
)


def request(endpoint: str, method: str = "raft_status", curve: CurveClient | None = None) -> Any:
    """The whole protocol: one msgpack map in each direction. Raises zmq.Again without a reply."""
    import msgpack
    import zmq

    with zmq.Context.instance().socket(zmq.REQ) as socket:
        socket.sndtimeo, socket.rcvtimeo, socket.linger = TIMEOUT_MS, TIMEOUT_MS, 0
        socket.ipv6 = not has_ipv4(endpoint)
        if curve is not None:
            socket.curve_publickey = curve.keys.public.encode()
            socket.curve_secretkey = curve.keys.secret.encode()
            socket.curve_serverkey = curve.server_key.encode()
        socket.connect(endpoint)
        socket.send(msgpack.packb({"method": method}))
        return msgpack.unpackb(socket.recv(), strict_map_key=False)


def has_ipv4(endpoint: str) -> bool:
    """Returns whether the host has an IPv4 address. With `ipv6`, ZeroMQ would not prefer it."""
    with suppress(OSError):
        return bool(gethostbyname(urlsplit(endpoint).hostname or ""))
    return False


def ask(endpoint: str, method: str, security: ClientSecurity | None) -> dict[str, Any]:
    """Returns the node's reply, or an error in the same form as the node's own errors."""
    import zmq

    for curve in security.curves() if security else [None]:  # two keys during a rotation
        with suppress(zmq.ZMQError, ValueError):  # no reply, or one from another kind of socket
            if isinstance(reply := request(endpoint, method, curve), dict):
                return reply
    return {"error": {"code": "no_reply", "message": f"no reply from {endpoint}"}}


def status_socket(address: str) -> str:
    """Returns the status socket that an ADDRESS argument means. Raises BadAddress."""
    from metastore.transport.addresses import parse_node_address

    node = parse_node_address(address)
    is_socket = address == node.peer  # it has the form tcp://HOST:PORT
    return address if is_socket else node.status


def show(options: argparse.Namespace, security: ClientSecurity | None) -> bool:
    """Prints the status once. Returns whether every node has reported it."""
    from metastore.cli.local.status import status_table

    method = "status" if options.full else "raft_status"
    with ThreadPoolExecutor(len(options.sockets)) as pool:  # silent nodes share one timeout
        replies = list(pool.map(lambda socket: ask(socket, method, security), options.sockets))
    if options.json:
        for address, reply in zip(options.addresses, replies, strict=True):
            fields = {"problem": reply["error"]["message"]} if "error" in reply else reply
            print(json.dumps({"address": address, **fields}, default=repr), flush=True)
    else:
        print(status_table(replies, {"address": options.addresses}), flush=True)
    errors = [reply["error"]["code"] for reply in replies if "error" in reply]
    if errors.count("no_reply") == len(replies):
        print(NO_REPLY.format(", ".join(options.sockets)), file=sys.stderr, flush=True)
    return not errors


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description="Show the RaftStatus of nodes.")
    parser.add_argument(
        "addresses",
        nargs="+",
        metavar="ADDRESS",
        help="HOST or HOST:PORT, with the node's base port; or its status socket, tcp://HOST:PORT",
    )
    parser.add_argument("--json", action="store_true", help="print one line of JSON per node")
    parser.add_argument("--watch", action="store_true", help="repeat every second, until Ctrl-C")
    parser.add_argument(
        "--full", action="store_true", help="print each node's full status (with --json)"
    )
    parser.add_argument(
        "--secret-file",
        type=os.path.expanduser,
        metavar="PATH",
        help="the cluster's secret file [default: the token in METASTORE_URL, or "
        "METASTORE_SECRET_FILE]",
    )
    options = parser.parse_args()
    if options.full and not options.json:
        parser.error("--full requires --json")
    options.addresses = ",".join(options.addresses).split(",")
    return options


def main() -> int:
    options = arguments()
    environment.enter()
    from metastore.client.core.target import find_target
    from metastore.client.errors import InvalidRequest
    from metastore.transport.errors import BadAddress

    try:
        # With both addresses and a secret, METASTORE_URL does not count.
        endpoints = options.addresses if options.secret_file else None
        security = find_target(endpoints, options.secret_file).security
        options.sockets = [status_socket(address) for address in options.addresses]
    except (BadAddress, InvalidRequest) as error:
        print(f"error: {error}", file=sys.stderr)
        return 2
    have_replied = show(options, security)
    try:
        while options.watch:
            time.sleep(WATCH_SECONDS)
            if not options.json and sys.stdout.isatty():
                print("\033[H\033[2J", end="")
            have_replied = show(options, security)
    except KeyboardInterrupt:
        pass
    return 0 if have_replied else 1


if __name__ == "__main__":
    raise SystemExit(main())
