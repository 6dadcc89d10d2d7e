"""Reads when a TLS certificate expires, so that a warning can be given before that.

Every node uses this module, so it must not depend on a third-party package. The standard library
decodes only the certificate of a peer that it has verified.
"""

import base64
import re
from datetime import UTC, datetime

_PEM = re.compile(rb"-----BEGIN CERTIFICATE-----(.*?)-----END", re.DOTALL)
_VERSION, _UTC_TIME = 0xA0, 0x17  # ASN.1 DER tags


def not_after(data: bytes) -> datetime:
    """Returns when the certificate expires (UTC). `data` is in the format PEM or DER. If it
    contains several certificates, the first one counts. Raises ValueError if there is none."""
    if found := _PEM.search(data):
        data = base64.b64decode(found[1])
    try:
        # RFC 5280, 4.1: after an optional version, the validity is the fourth signed field.
        fields = _items(_items(_items(data)[0][1])[0][1])
        validity = fields[4 if fields[0][0] == _VERSION else 3][1]
        tag, text = _items(validity)[1]
    except IndexError:
        raise ValueError("not a certificate") from None
    if tag == _UTC_TIME:
        text = (b"19" if text >= b"50" else b"20") + text
    return datetime.strptime(text.decode(), "%Y%m%d%H%M%SZ").replace(tzinfo=UTC)


def _items(data: bytes) -> list[tuple[int, bytes]]:
    """Returns the tag and the content of each DER value in `data`. Raises IndexError."""
    items, at = [], 0
    while at < len(data):
        tag, size, at = data[at], data[at + 1], at + 2
        if size & 0x80:  # long form: the low 7 bits give the number of length bytes
            end = at + (size & 0x7F)
            size, at = int.from_bytes(data[at:end]), end
        items.append((tag, data[at : at + size]))
        at += size
    return items
