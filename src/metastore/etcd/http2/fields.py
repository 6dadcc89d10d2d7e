"""Encodes and decodes header fields with the `hpack` library (RFC 7541)."""

import re
from collections.abc import Iterable, Sequence
from typing import cast

from hpack import Decoder, Encoder, HPACKError, OversizedHeaderListError

from metastore.etcd.http2.frames import ConnectionFailed, Http2Error

type Field = tuple[bytes, bytes]
"""(name, value)"""

TABLE_BYTES_DEFAULT = 4096
EMPTY_TABLE = b"\x20"  # the HPACK instruction that sets the dynamic table's size to 0
# A block may begin with two table size updates (RFC 7541, 4.2). hpack accepts any number of them,
# and they do not count toward its size limit.
_THREE_SIZE_UPDATES = re.compile(rb"(?:[\x20-\x3e]|\x3f[\x80-\xff]*+[\x00-\x7f]){3}")


def read_fields(decoder: Decoder, block: bytes) -> Sequence[Field]:
    """Decodes the next block of the decoder's connection. Raises ConnectionFailed."""
    if _THREE_SIZE_UPDATES.match(block):
        raise ConnectionFailed(Http2Error.COMPRESSION_ERROR, "too many table size updates")
    try:
        return cast("list[Field]", decoder.decode(block, raw=True))
    except OversizedHeaderListError:
        raise ConnectionFailed(Http2Error.ENHANCE_YOUR_CALM, "header list is too large") from None
    except HPACKError:
        # The reason is logged, and hpack's message can quote the block, including a token.
        raise ConnectionFailed(Http2Error.COMPRESSION_ERROR, "invalid header block") from None


def write_fields(fields: Iterable[Field]) -> bytes:
    """Encodes the fields as "never indexed", so that the block can be sent on any connection."""
    return Encoder().encode([(name, value, True) for name, value in fields], huffman=False)
