"""The least that one put can cost in three Python processes: pyzmq, msgpack and a synced log, but
no Raft and no store.

The first process sends each put to the two others, and replies when two of the three have synced
it. Each process syncs on a second thread, as a node does. Arguments: the place, the log file, the
address for clients, and the address of each process.
"""

import os
import queue
import select
import sys
import threading
from collections import Counter

import msgpack
import zmq

from metastore.base.system import sync_data

LOG_BYTES = 16 << 20


class Disk:
    """Syncs entries. The pipe `synced` delivers the index of each one, in 8 bytes."""

    def __init__(self, path: str) -> None:
        self.entries: queue.SimpleQueue[tuple[int, bytes]] = queue.SimpleQueue()
        self.synced, self._pipe = os.pipe()
        self._log = os.open(path, os.O_WRONLY | os.O_CREAT)
        os.write(self._log, bytes(LOG_BYTES))  # a sync of a growing file would cost more
        sync_data(self._log)
        threading.Thread(target=self._run, daemon=True).start()

    def _run(self) -> None:
        while True:
            index, entry = self.entries.get()
            os.pwrite(self._log, entry, index * len(entry) % LOG_BYTES)
            sync_data(self._log)
            os.write(self._pipe, index.to_bytes(8))


def main() -> None:
    place, path, for_clients, *addresses = sys.argv[1:]
    is_leader, disk, context = place == "0", Disk(path), zmq.Context()
    peers, clients = context.socket(zmq.ROUTER), context.socket(zmq.ROUTER)
    peers.bind(addresses[int(place)])
    if is_leader:
        clients.bind(for_clients)
    targets = []
    for address in addresses[1:] if is_leader else addresses[:1]:
        targets.append(context.socket(zmq.DEALER))
        targets[-1].connect(address)
    waiting: list[bytes] = []  # the client of each index
    copies: Counter[int] = Counter()

    def on_synced(index: int) -> None:
        if not is_leader:
            targets[0].send(msgpack.packb(index))
            return
        copies[index] += 1
        if copies[index] == 2:
            clients.send(waiting[index], zmq.SNDMORE)
            clients.send(msgpack.packb(index))

    while True:
        if peers.EVENTS & zmq.POLLIN:
            _, data = peers.recv(), peers.recv()
            if is_leader:
                on_synced(msgpack.unpackb(data))
            else:
                disk.entries.put((msgpack.unpackb(data)[0], data))
        elif is_leader and clients.EVENTS & zmq.POLLIN:
            waiting.append(clients.recv())
            entry = msgpack.packb((len(waiting) - 1, msgpack.unpackb(clients.recv())))
            for target in targets:
                target.send(entry)
            disk.entries.put((len(waiting) - 1, entry))
        elif disk.synced in select.select([peers.FD, clients.FD, disk.synced], [], [])[0]:
            on_synced(int.from_bytes(os.read(disk.synced, 8)))


if __name__ == "__main__":
    main()
