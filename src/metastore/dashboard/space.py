"""Converts the space estimates of activity/space.py for the page."""

from typing import Any

from metastore.activity.reader import Reader
from metastore.activity.space import largest_uses
from metastore.client.activity.reading import RequestReader
from metastore.dashboard.contents import UserCalls, range_of, to_base64
from metastore.dashboard.permitted import PermittedReader, covers
from metastore.health.rules import store_full
from metastore.transport.protocol.auth_ops import Need
from metastore.transport.protocol.detailed_status import StoreStatus


async def read_space(calls: UserCalls, overview: dict[str, Any], command: str) -> dict[str, Any]:
    """Returns the largest uses of space among the keys that the user may read, or none unless the
    overview says that the store is full or nearly so."""
    found = (one for one in overview["findings"] if one["rule"] == store_full.__name__)
    if (finding := next(found, None)) is None:
        return {"uses": []}
    store = StoreStatus(**overview["nodes"][finding["nodes"][0]]["store"])
    readable = await calls.permitted_parts(Need.READ, b"")
    reader: Reader = PermittedReader(RequestReader(calls), readable)
    uses, is_partial = await largest_uses(reader, store, command)
    rows = [
        {
            "text": use.text,
            "advice": use.advice,
            "prefix": to_base64(use.prefix),
            "is_queue": use.is_queue,
            "may_open": covers(readable, range_of(use.prefix)),
        }
        for use in uses
    ]
    return {"uses": rows, "is_partial": is_partial, "is_restricted": readable != [range_of(b"")]}
