"""Writes the keys of a lock whose holder has been blocking a waiter for an hour."""

import time

from metastore import Client
from metastore.activity.participants import Label


def hang_lock(client: Client, path: str) -> None:
    """`path` is the key prefix of the lock without its last slash, such as "_locks/invoice"."""
    since_ms = int(1000 * (time.time() - 3600))
    for host in ("web-1", "web-2"):
        lease = client.lease(600, keep_alive=False)
        label = Label("lock", 1, host, 7, since_ms).encode()
        client.put(b"%s/%x-1%s" % (path.encode(), lease.id, label), "", lease=lease)
