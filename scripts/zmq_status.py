#!/usr/bin/env python3
"""Requests the RaftStatus of nodes with a REQ socket. Prints a table with a verdict, or JSON.

    python3 scripts/zmq_status.py HOST[:PORT] [ADDRESS ...] [--json] [--watch]
                                  [--secret-file PATH]

An address names a node, as in `--members`. Its status socket is at PORT + 2.

A cluster with a secret needs the secret file, or a token in METASTORE_URL.
The verdict is that of `metastore status` for these nodes. Exit code 1: an operator must act, for
example because a node did not reply within two seconds; 2: wrong arguments.
"""

import argparse
import json
import sys
import time
from typing import TYPE_CHECKING, Any

import environment

if TYPE_CHECKING:
    from metastore.client.connections.client_keys import ClientSecurity

WATCH_SECONDS = 1.0


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description="Show the RaftStatus of nodes.")
    parser.add_argument("addresses", nargs="+", metavar="ADDRESS", help="HOST or HOST:PORT")
    parser.add_argument("--json", action="store_true", help="one JSON object per node and line")
    parser.add_argument("--watch", action="store_true", help="repeat every second, until Ctrl-C")
    parser.add_argument(
        "--full", action="store_true", help="the whole status of each node (with --json)"
    )
    parser.add_argument(
        "--secret-file",
        metavar="PATH",
        help="the secret of the cluster [default: the token in METASTORE_URL, or "
        "METASTORE_SECRET_FILE]",
    )
    options = parser.parse_args()
    options.addresses = ",".join(options.addresses).split(",")
    return options


def show(options: argparse.Namespace, security: "ClientSecurity | None") -> bool:
    """Prints the status once. Returns whether the cluster is healthy."""
    from metastore.cli.local import status

    answers = status.ask_all(options.sockets, "status", security=security)
    verdict = status.verdict(answers)
    if options.json:
        for address, answer in zip(options.addresses, answers, strict=True):
            fields = answer.status if options.full else status.raft_status(answer)
            document: dict[str, Any] = {"address": address, **fields}
            if answer.problem:
                document["problem"] = answer.problem
            print(json.dumps(document, default=repr), flush=True)
    else:
        print(
            status.status_table(answers, options.addresses), *verdict.lines(), sep="\n", flush=True
        )
    return verdict.health.name == "HEALTHY"


def main() -> int:
    options = arguments()
    environment.enter()
    from metastore.client.errors import InvalidRequest
    from metastore.client.target import find_target
    from metastore.transport.addresses import parse_node_address
    from metastore.transport.errors import BadAddress

    try:
        options.sockets = [parse_node_address(text).status for text in options.addresses]
        security = find_target(None, options.secret_file).security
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
