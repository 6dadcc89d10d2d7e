"""Reads the groups of a queue. transport/protocol/group_keys.py describes their keys."""

from collections.abc import Iterable, Sequence

from metastore.activity.reader import Item, Reader, first_with_prefix, read_named
from metastore.transport.protocol import schema
from metastore.transport.protocol.group_keys import GROUPS, TAGS, Group, Tag, group_key

# The limits of the search for the oldest blocked message of one queue
GROUPS_MAX = 500
OLDEST_TAGS_MAX = 100


async def read_tags(reader: Reader, prefix: bytes, ids: Sequence[bytes]) -> dict[bytes, Tag]:
    """Returns the tags of those messages that have one, by their ID."""
    pages = await reader.read([schema.range_(prefix + TAGS + one) for one in ids])
    return {tag.message_id: tag for page in pages for tag in _tags_of(prefix, page.items)}


async def read_group_records(
    reader: Reader, prefix: bytes, tags: Iterable[Tag]
) -> dict[bytes, Group]:
    """Returns the groups of these messages by their name."""
    ranges = {tag.group: schema.range_(prefix + group_key(tag.group)) for tag in tags if tag.group}
    pages = await read_named(reader, ranges) if ranges else {}
    return {name: group for name, page in pages.items() for group in _groups_of(page.items)}


async def read_blocked_since_ms(reader: Reader, prefix: bytes) -> int | None:
    """Returns since when the oldest blocked message has waited, or None if it finds none.

    Groups are sorted by a hash, so of many groups it reads a random sample. It then adds those of
    the oldest messages, because a single group can have the backlog."""
    (page,) = await reader.read([first_with_prefix(prefix + GROUPS, GROUPS_MAX)])
    await reader.checkpoint()
    groups = _groups_of(page.items)
    if page.more:
        (oldest,) = await reader.read([first_with_prefix(prefix + TAGS, OLDEST_TAGS_MAX)])
        tags = _tags_of(prefix, oldest.items)
        groups += (await read_group_records(reader, prefix, tags)).values()
    return min((group.blocked_since_ms for group in groups if group.blocked_count), default=None)


def _tags_of(prefix: bytes, items: Iterable[Item]) -> list[Tag]:
    parsed = (Tag.parse(item.key.removeprefix(prefix + TAGS), item.value) for item in items)
    return list(filter(None, parsed))


def _groups_of(items: Iterable[Item]) -> list[Group]:
    return list(filter(None, (Group.parse(item.value) for item in items)))
