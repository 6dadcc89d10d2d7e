"""The buckets of an etcd database, their contents, and the encoding of a revision.

This module only converts values. The names and layouts are the same as in etcd 3.4 and 3.5.

    key    revision 8 | '_' | position in the revision 8 | 't' for a deletion: KeyValue
    lease  id 8: Lease
    meta   consistent_index 8, term 8; finishedCompactRev, scheduledCompactRev as in `key`

Numbers are big-endian, so the order of the keys is the order of the revisions.
"""

from struct import Struct

KEY = b"key"
LEASE = b"lease"
META = b"meta"
# Buckets that etcd requires, even if they are empty.
EMPTY = (b"alarm", b"cluster", b"members", b"members_removed")
AUTH, AUTH_USERS, AUTH_ROLES = b"auth", b"authUsers", b"authRoles"

CONSISTENT_INDEX = b"consistent_index"
TERM = b"term"
FINISHED_COMPACT = b"finishedCompactRev"
SCHEDULED_COMPACT = b"scheduledCompactRev"

U64 = Struct(">Q")
LEASE_ID = Struct(">q")
_REVISION = Struct(">QcQ")
_DELETED = b"t"


def encode_revision(revision: int, position: int, *, is_deletion: bool = False) -> bytes:
    """Returns the key of a change. `position` counts the changes of the revision, from 0."""
    return _REVISION.pack(revision, b"_", position) + (_DELETED if is_deletion else b"")


def decode_revision(data: bytes) -> tuple[int, int, bool]:
    """Returns (revision, position, is_deletion). Raises ValueError if `data` is not such a key."""
    if len(data) not in (_REVISION.size, _REVISION.size + 1):
        raise ValueError(f"a revision has {_REVISION.size} bytes, or one more for a deletion")
    revision, separator, position = _REVISION.unpack_from(data)
    mark = data[_REVISION.size :]
    if separator != b"_" or mark not in (b"", _DELETED) or revision >> 63 or position >> 63:
        raise ValueError(f"{data!r} is not a revision")
    return revision, position, mark == _DELETED
