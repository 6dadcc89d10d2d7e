"""The keys that a queue has for groups and unique names, in addition to those of queue_keys.py.

    active-groups/<G>       the Group; it exists while the group has a message that is not dead
    attributes/<id>         the Tag of a message that has a group or a name
    blocked/<G>-<position>  a message behind the first of its group; the value is the ready/ key
                            that the message would have without the group
    names/<N>               the Name, which refers to the last message with this name
    names/~…                the expiry index of the windows; see engines/expiry_index.py

Only the first message of a group has an index key. <G> and <N> are digests, because a group or a
name can have any content. No key is longer than that of a claim.

The first three sort before the index keys, because `metastore load` stores keys in their order, and
a worker can finish a message as soon as its index key exists.

Any client can overwrite these keys, so each `parse` returns None for a malformed value.
"""

import re
from base64 import urlsafe_b64encode
from hashlib import blake2b
from typing import NamedTuple, Self

from metastore.transport.protocol.queue_keys import IndexKey, parse_index_key
from metastore.transport.protocol.rules import PRIORITY_MAX, PRIORITY_MIN, TAG_BYTES_MAX

GROUPS, TAGS, BLOCKED, NAMES = b"active-groups/", b"attributes/", b"blocked/", b"names/"

_NUMBER = rb" ([0-9]{1,16})"
_TAG = re.compile(rb"(-?[0-9]{1,3})%s ([\w-]{22}|) (.{0,%d})" % (_NUMBER, TAG_BYTES_MAX), re.DOTALL)
_GROUP = re.compile(rb"(\S{1,46})" + 4 * _NUMBER)
_NAME = re.compile(rb"([0-9]{20})" + _NUMBER)
_POSITION = re.compile(rb".*-([0-9]{16})", re.DOTALL)


class Tag(NamedTuple):
    """The group and the name of a message. Either can be empty."""

    message_id: bytes
    priority: int
    position: int  # in blocked/; 0 if the message is dead or has never been blocked
    name: bytes  # a digest; it is cleared once the message can no longer count as waiting
    group: bytes

    @classmethod
    def parse(cls, message_id: bytes, value: bytes) -> Self | None:
        found = _TAG.fullmatch(value)
        if found is None or not PRIORITY_MIN <= (priority := int(found[1])) <= PRIORITY_MAX:
            return None
        return cls(message_id, priority, int(found[2]), found[3], found[4])

    def encode(self) -> bytes:
        return b"%d %d %s %s" % (self.priority, self.position, self.name, self.group)


class Group(NamedTuple):
    """The first message of a group, and a summary of those behind it.

    Positions are counted for each group, so its order depends neither on clocks nor on IDs.
    """

    first: IndexKey
    first_key: bytes  # the index key with which the first message began; a retry moves it
    blocked_count: int = 0
    last_position: int = 0
    # These two describe the oldest blocked message, if there is one.
    next_position: int = 0
    blocked_since_ms: int = 0

    @classmethod
    def parse(cls, value: bytes) -> Self | None:
        if (found := _GROUP.fullmatch(value)) and (first := parse_index_key(found[1])):
            return cls(first, found[1], *map(int, found.groups()[1:]))
        return None

    def encode(self) -> bytes:
        return b"%s %d %d %d %d" % self[1:]


class Name(NamedTuple):
    """The last message with a name, and the end of its window on the clock of the expiry index."""

    message_id: bytes
    expires_ms: int  # 0 if there is no window, or if the index has found it expired

    @classmethod
    def parse(cls, value: bytes) -> Self | None:
        found = _NAME.fullmatch(value)
        return cls(found[1], int(found[2])) if found else None

    def encode(self) -> bytes:
        return b"%s %d" % self


def digest(text: bytes) -> bytes:
    """Returns the form of a group or a name in keys: 22 characters, without "/" and "~"."""
    return urlsafe_b64encode(blake2b(text, digest_size=16).digest())[:22]


def group_key(group: bytes) -> bytes:
    return GROUPS + digest(group)


def blocked_key(group: bytes, position: int) -> bytes:
    return b"%s%s-%016d" % (BLOCKED, digest(group), position)


def position_of(key: bytes) -> int:
    """Returns the position in a `blocked_key`, or 0 if another application has written the key."""
    found = _POSITION.fullmatch(key)
    return int(found[1]) if found else 0


def public_group(group: bytes) -> str | None:
    """Returns the group that applications see. Passing it to `put` gives the same bytes again."""
    return group.decode(errors="surrogateescape") or None
