#!/usr/bin/env python3
"""Requests the RaftStatus of nodes with a REQ socket. Prints a table with a verdict, or JSON.

    python3 scripts/zmq_status.py HOST[:PORT] [ADDRESS ...] [--json] [--watch]
                                  [--secret-file PATH]

Each address is a node's address, as in `--members`. The node's status socket is at PORT + 2. You
can also give the status socket itself, as the launcher prints it: tcp://HOST:PORT.

If the cluster has a secret, pass the secret file or set METASTORE_URL to a token URL. The verdict
is the same as `metastore status` would give for these nodes. Exit codes: 0 healthy; 1 something
needs attention, such as a node that did not reply within two seconds; 2 usage error.
"""

import argparse
import json
import sys
import time
from typing import TYPE_CHECKING

from support import environment

if TYPE_CHECKING:
    from metastore.client.connections.client_keys import ClientSecurity
    from metastore.transport.protocol.detailed_status import StatusOrError

WATCH_SECONDS = 1.0
NO_REPLY = (
    "No status socket replied at {}.\n"
    "This script expects a node's base port, as in the launcher's \"address\" column, and "
    "adds 2 to get the status port. To give the status port itself, write tcp://HOST:PORT."
)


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
        metavar="PATH",
        help="the cluster's secret file [default: the token in METASTORE_URL, or "
        "METASTORE_SECRET_FILE]",
    )
    options = parser.parse_args()
    options.addresses = ",".join(options.addresses).split(",")
    return options


def status_sockets(addresses: list[str], security: "ClientSecurity | None") -> list[str]:
    """Returns the status socket for each address. Raises BadAddress.

    tcp://HOST:PORT is the socket itself, unless a node replies only at PORT + 2."""
    from metastore.cli.local.status import ask_all
    from metastore.transport.addresses import parse_node_address

    def silent(sockets: list[str]) -> list[str]:
        replies = ask_all(sockets, security=security)
        return [socket for socket, reply in zip(sockets, replies, strict=True) if "error" in reply]

    nodes = {text: parse_node_address(text) for text in addresses}
    ambiguous = [text for text in addresses if text == nodes[text].peer]
    unanswered = silent(ambiguous)
    also_silent = silent([nodes[text].status for text in unanswered])
    bases = {text for text in unanswered if nodes[text].status not in also_silent}
    literal = set(ambiguous) - bases
    return [text if text in literal else nodes[text].status for text in addresses]


def by_node_id(statuses: "dict[str, StatusOrError]") -> "dict[int, StatusOrError]":
    """Takes the statuses by socket. A silent node that is in no member list gets its position in
    the list as its id."""
    from metastore.transport.protocol.detailed_status import without_errors

    running = without_errors(statuses)
    ids = {member.status: member.node_id for node in running.values() for member in node.members}
    ids |= {socket: node.node_id for socket, node in running.items() if node.node_id}
    return {ids.get(socket, number): statuses[socket] for number, socket in enumerate(statuses, 1)}


def show(options: argparse.Namespace, security: "ClientSecurity | None") -> bool:
    """Prints the status once. Returns whether the cluster is healthy."""
    from metastore.cli.local import status
    from metastore.health.verdict import judge
    from metastore.transport.protocol.detailed_status import StatusError, parse_status

    replies = status.ask_all(options.sockets, "status", security=security)
    statuses = list(map(parse_status, replies))
    verdict = judge(by_node_id(dict(zip(options.sockets, statuses, strict=True))))
    if options.json:
        for address, reply, node in zip(options.addresses, replies, statuses, strict=True):
            if isinstance(node, StatusError):
                fields = {"problem": node.message}
            else:
                fields = reply if options.full else {name: reply[name] for name in status.COLUMNS}
            print(json.dumps({"address": address, **fields}, default=repr), flush=True)
    else:
        table = status.status_table(replies, {"address": options.addresses})
        print(table, *verdict.lines(), sep="\n", flush=True)
    if all(isinstance(node, StatusError) and node.code == "no_reply" for node in statuses):
        print(NO_REPLY.format(", ".join(options.sockets)), file=sys.stderr, flush=True)
    return verdict.health.name == "HEALTHY"


def main() -> int:
    options = arguments()
    environment.enter()
    from metastore.client.errors import InvalidRequest
    from metastore.client.target import find_target
    from metastore.transport.errors import BadAddress

    try:
        # With both addresses and a secret, METASTORE_URL does not count.
        endpoints = options.addresses if options.secret_file else None
        security = find_target(endpoints, options.secret_file).security
        options.sockets = status_sockets(options.addresses, security)
    except (BadAddress, InvalidRequest) as error:
        print(f"error: {error}", file=sys.stderr)
        return 2
    is_healthy = show(options, security)
    try:
        while options.watch:
            time.sleep(WATCH_SECONDS)
            if not options.json and sys.stdout.isatty():
                print("\033[H\033[2J", end="")
            is_healthy = show(options, security)
    except KeyboardInterrupt:
        pass
    return 0 if is_healthy else 1


if __name__ == "__main__":
    raise SystemExit(main())
