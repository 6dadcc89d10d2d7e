"""`metastore.aio.open` returns an asyncio client for the store in a folder."""

import os
from collections.abc import Sequence
from datetime import timedelta
from typing import Literal

from metastore.client.aio.client import Client
from metastore.client.arguments import to_default_timeout
from metastore.client.core.base_client import TIMEOUT_S
from metastore.embedded.opening import resolve_target


def open(
    folder: str | os.PathLike[str],
    *,
    members: str | Sequence[str] | None = None,
    secret_file: str | os.PathLike[str] | None = None,
    address: str | None = None,
    join: str | Sequence[str] | None = None,
    engine: Literal["memory", "rocksdb"] | None = None,
    timeout_s: float | timedelta = TIMEOUT_S,
) -> Client:
    """Returns an asyncio client for the store in `folder`.

    Takes the same arguments and raises the same errors as `metastore.open`.

    Call it at application startup, either at module level or with `async with`. It does not need a
    running event loop. If it has to start the node, it blocks until the node has loaded its data,
    which takes half a second for a small store.
    """
    timeout_s = to_default_timeout(timeout_s)
    target, environment = resolve_target(
        folder, members=members, secret_file=secret_file, address=address, join=join, engine=engine
    )
    return Client(target, timeout_s=timeout_s, environment=environment)
