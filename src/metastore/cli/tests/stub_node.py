"""A replacement for a node process. It accepts the options of a node and answers status requests.

The option --engine selects its behaviour. "memory" works normally, and "leaderless" reports no
leader. "dies" exits at once with code 3, or as node 2 with a message and code 1. "stubborn" ignores
SIGTERM. "shrunk" exits with code 7 unless it is node 1.
"""

import argparse
import signal
import sys

import msgpack
import zmq


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("module")  # "metastore.node", by which the launcher finds its nodes
    for name in ("--node-id", "--engine", "--members"):
        parser.add_argument(name, required=True)
    options, _ = parser.parse_known_args()
    if options.engine == "dies":
        sys.exit("the stub has its reasons" if options.node_id == "2" else 3)
    if options.engine == "shrunk" and options.node_id != "1":
        sys.exit(7)
    if options.engine == "stubborn":
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
    leader = 0 if options.engine == "leaderless" else 1
    status = {
        "node_id": int(options.node_id),
        "term": 7,
        "leader_id": leader,
        "state": "leader" if int(options.node_id) == leader else "follower",
        "applied": 5,
        "commit": 6,
    }
    socket = zmq.Context().socket(zmq.REP)
    addresses = dict(member.split("=") for member in options.members.split(","))
    host, port = addresses[options.node_id].split(":")
    socket.bind(f"tcp://{host}:{int(port) + 2}")
    while True:
        socket.recv()
        socket.send(msgpack.packb(status))


if __name__ == "__main__":
    main()
