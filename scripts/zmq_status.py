#!/usr/bin/env python3
"""Requests the RaftStatus of nodes with a REQ socket. Prints a table with a verdict, or JSON.

    python3 scripts/zmq_status.py tcp://127.0.0.1:12003 [ENDPOINT ...] [--json] [--watch]
                                  [--key-file PATH --server-key=KEY ...]

The verdict is that of `metastore status` for these nodes. Exit code 1: an operator must act, for
example because a node did not reply within a second; 2: wrong arguments.
"""

import argparse
import json
import os
import sys
import time
from typing import TYPE_CHECKING, Any

import environment

if TYPE_CHECKING:
    from metastore.client.command.local.status import Keys

WATCH_SECONDS = 1.0


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description="Show the RaftStatus of nodes.")
    parser.add_argument("endpoints", nargs="+", metavar="ENDPOINT", help="tcp://HOST:PORT")
    parser.add_argument("--json", action="store_true", help="one JSON object per node and line")
    parser.add_argument("--watch", action="store_true", help="repeat every second, until Ctrl-C")
    parser.add_argument(
        "--full", action="store_true", help="the whole status of each node (with --json)"
    )
    parser.add_argument(
        "--key-file",
        default=os.environ.get("METASTORE_CLIENT_KEY_FILE"),
        metavar="PATH",
        help="the client's key, for nodes that use keys [env METASTORE_CLIENT_KEY_FILE]",
    )
    parser.add_argument(
        "--server-key",
        action="append",
        metavar="KEY[,KEY...]",
        help="public key that the nodes may have; repeatable [env METASTORE_CLIENT_SERVER_KEYS]",
    )
    return parser.parse_args()


def read_keys(options: argparse.Namespace) -> "Keys | None":
    """Raises KeyInvalid."""
    from metastore.client.command.local.status import Keys
    from metastore.transport.encryption.curve_keys import check_public_key, read_key_file
    from metastore.transport.errors import KeyInvalid

    texts = options.server_key or [os.environ.get("METASTORE_CLIENT_SERVER_KEYS", "")]
    server_keys = [key for key in ",".join(texts).split(",") if key]
    if not options.key_file and not server_keys:
        return None
    if not options.key_file or not server_keys:
        raise KeyInvalid("--key-file and --server-key go together: give both or neither")
    for key in server_keys:
        check_public_key(key)
    return Keys(*read_key_file(options.key_file), server_keys)


def show(options: argparse.Namespace, keys: "Keys | None") -> bool:
    """Prints the status once. Returns whether the cluster is healthy."""
    from metastore.client.command.local import status

    answers = status.ask_all(options.endpoints, "status", keys=keys)
    verdict = status.verdict(answers)
    if options.json:
        for answer in answers:
            fields = answer.status if options.full else status.raft_status(answer)
            document: dict[str, Any] = {"endpoint": answer.endpoint, **fields}
            if answer.problem:
                document["problem"] = answer.problem
            print(json.dumps(document, default=repr), flush=True)
    else:
        print(status.status_table(answers), *verdict.lines(), sep="\n", flush=True)
    return not verdict.problems


def main() -> int:
    options = arguments()
    environment.enter()
    try:
        keys = read_keys(options)
    except ValueError as error:
        print(f"error: {error}", file=sys.stderr)
        return 2
    is_healthy = show(options, keys)
    try:
        while options.watch:
            time.sleep(WATCH_SECONDS)
            if not options.json and sys.stdout.isatty():
                print("\033[H\033[2J", end="")
            is_healthy = show(options, keys)
    except KeyboardInterrupt:
        pass
    return 0 if is_healthy else 1


if __name__ == "__main__":
    raise SystemExit(main())
