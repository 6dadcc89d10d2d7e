"""The properties of a message, which ExtendedEnqueue stores in the key `attached/<id>`.

A message with properties also has a Tag (group_keys.py), so other messages need no lookup of this
key, and the `purge` of every release deletes it. The properties are not part of the Tag, because
clients of release 0.3 could not parse such a tag. Like the Tag, they sort before the index keys.
"""

import re
from typing import NamedTuple, Self

from metastore.transport.protocol.rules import CONTENT_BYTES_MAX, GROUP_LIMIT_MAX

PROPERTIES = b"attached/"

_NUMBERS = re.compile(rb"([0-9]{1,20}) ([0-9]{1,20}) ([0-9]{1,3}) ")


class Properties(NamedTuple):
    """The stored options of a message. Times are Unix times by the leader's clock."""

    # When the message was due, or has last joined its group. Its index key loses this time while
    # the message is blocked.
    due_ms: int
    expires_ms: int  # 0 if the message does not expire
    group_limit: int  # 0 if the message needs all slots of its group to be free
    content: bytes  # the headers and the number of attempts; see activity/content.py

    @classmethod
    def parse(cls, value: bytes) -> Self | None:
        """Returns None for a malformed value, which any client can write."""
        found = _NUMBERS.match(value)
        if found is None or len(value) - found.end() > CONTENT_BYTES_MAX:
            return None
        limit = min(int(found[3]), GROUP_LIMIT_MAX)
        return cls(int(found[1]), int(found[2]), limit, value[found.end() :])

    def encode(self) -> bytes:
        return b"%d %d %d %s" % self

    def is_expired(self, now_ms: int) -> bool:
        return 0 < self.expires_ms <= now_ms

    def __repr__(self) -> str:
        """Omits the content, because headers can hold secrets."""
        return f"Properties{self[:3]}"
