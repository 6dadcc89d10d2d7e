"""Keys and ranges: which keys a call is about.

Pure functions.
"""

from metastore.client.arguments import check_flag
from metastore.client.arguments import to_bytes as to_bytes
from metastore.client.errors import InvalidRequest
from metastore.transport.protocol.schema import prefix_end

ALL_KEYS = (b"\0", b"\0")
"""The range of the whole store: `client.range(*ALL_KEYS)`."""


def prefix_range(prefix: str | bytes) -> tuple[bytes, bytes]:
    """Returns (key, range_end) of all keys that start with `prefix`; the empty prefix means all
    keys. Raises InvalidRequest for anything that is neither text nor bytes."""
    prefix = to_bytes(prefix, "prefix")
    if not prefix:
        return ALL_KEYS
    return prefix, prefix_end(prefix)


def key_range(key: str | bytes, range_end: str | bytes, *, prefix: bool) -> tuple[bytes, bytes]:
    """Returns (key, range_end) for the arguments that all calls about ranges share. With `prefix`
    the range holds all keys that start with `key`. Raises InvalidRequest."""
    start, end = to_bytes(key, "key"), to_bytes(range_end, "range_end")
    check_flag("prefix", prefix)
    if not prefix:
        return start, end
    if end:
        raise InvalidRequest("prefix and range_end exclude each other; give one of them")
    return prefix_range(start)
