"""Reads the groups of a queue. transport/protocol/group_keys.py describes their keys."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime

from metastore.activity.names import decode_name
from metastore.activity.participants import utc_time
from metastore.activity.reader import Item, Reader, read_named
from metastore.transport.protocol import schema
from metastore.transport.protocol.group_keys import (
    BLOCKED,
    GROUPS,
    TAGS,
    Group,
    Tag,
    digest,
    group_key,
)
from metastore.transport.protocol.operations import prefix_end
from metastore.transport.protocol.queue_keys import parse_index_key

TIME_MS_LAST = 10**14  # caps timestamps, so that they stay within the range of datetime


@dataclass(frozen=True, slots=True)
class GroupInfo:
    """A group that has a message which is not dead.

    Attributes:
        name: The group that was passed to `put`.
        first_id: The ID of its first message, which is ready, delayed or taken.
        blocked_count: The number of messages that wait behind the first.
        blocked_since: When the oldest of them was sent or requeued, or None.
    """

    name: str
    first_id: str
    blocked_count: int
    blocked_since: datetime | None


def blocked_range(prefix: bytes, group: bytes) -> tuple[bytes, bytes]:
    """Returns the range of the blocked messages of one group."""
    start = prefix + BLOCKED + digest(group)
    return start, prefix_end(start)


async def read_tags(reader: Reader, prefix: bytes, ids: Sequence[bytes]) -> dict[bytes, Tag]:
    """Returns the tags of those messages that have one, by their ID."""
    pages = await reader.read([schema.range_(prefix + TAGS + one) for one in ids])
    return {tag.message_id: tag for page in pages for tag in tags_of(prefix, page.items)}


async def read_group_records(
    reader: Reader, prefix: bytes, tags: Iterable[Tag]
) -> dict[bytes, Group]:
    """Returns the groups of these messages by their name."""
    ranges = {tag.group: schema.range_(prefix + group_key(tag.group)) for tag in tags if tag.group}
    pages = await read_named(reader, ranges) if ranges else {}
    return {name: group for name, page in pages.items() for group in _groups_of(page.items)}


def groups_by_digest(prefix: bytes, items: Iterable[Item]) -> dict[bytes, Group]:
    parsed = ((item.key.removeprefix(prefix + GROUPS), Group.parse(item.value)) for item in items)
    return {key: group for key, group in parsed if group}


async def read_group_names(
    reader: Reader, prefix: bytes, groups: dict[bytes, Group]
) -> dict[bytes, str]:
    """Returns the names of these groups by their digest. Only the tag of a message has the name.

    In a busy group, the first message may be done by now, so the last one is tried next. A group in
    which both are gone is left out."""
    ids = {key: group.first.message_id for key, group in groups.items()}
    tags = await read_tags(reader, prefix, list(ids.values()))
    ends = {
        key: schema.range_(b"%s%s-%016d" % (prefix + BLOCKED, key, group.last_position))
        for key, group in groups.items()
        if ids[key] not in tags
    }
    if ends:
        pages = await read_named(reader, ends)
        lasts = {key: parse_index_key(item.value) for key in ends for item in pages[key].items}
        ids |= {key: last.message_id for key, last in lasts.items() if last}
        tags |= await read_tags(reader, prefix, [ids[key] for key in ends])
    return {key: decode_name(tags[ids[key]].group) for key in groups if ids[key] in tags}


def blocked_since(group: Group) -> datetime | None:
    return utc_time(min(group.blocked_since_ms, TIME_MS_LAST)) if group.blocked_count else None


def tags_of(prefix: bytes, items: Iterable[Item]) -> list[Tag]:
    parsed = (Tag.parse(item.key.removeprefix(prefix + TAGS), item.value) for item in items)
    return list(filter(None, parsed))


def _groups_of(items: Iterable[Item]) -> list[Group]:
    return list(filter(None, (Group.parse(item.value) for item in items)))
