"""Reads and writes the keys of one queue."""

from metastore.engines.records import KEY, VALUE, KeyValue, Sliced
from metastore.engines.writing.writable_keys import WritableKeys
from metastore.transport.protocol import rules
from metastore.transport.protocol.group_keys import TAGS, Tag
from metastore.transport.protocol.operations import Put
from metastore.transport.protocol.properties import PROPERTIES, Properties
from metastore.transport.protocol.queue_keys import (
    BODIES,
    DELAYS,
    READY,
    TAKEN,
    TIMED,
    split_value,
)


class QueueKeys:
    """The keys of one queue, given without its prefix. No method raises."""

    __slots__ = ("keys", "prefix")

    def __init__(self, keys: WritableKeys, prefix: bytes) -> None:
        self.keys = keys
        self.prefix = prefix

    def get(self, key: bytes) -> KeyValue | None:
        return self.keys.metered.get(self.prefix + key)

    def select(self, start: bytes, end: bytes, limit: int) -> list[KeyValue]:
        return self.keys.metered.select(self.prefix + start, self.prefix + end, limit)

    def key_of(self, record: KeyValue) -> bytes:
        return record[KEY].removeprefix(self.prefix)

    def put(self, values: dict[bytes, bytes], revision: int = 0) -> None:
        """Writes at `revision`, or else at a new one."""
        revision = revision or self.keys.revision + 1
        for key, value in values.items():
            self.keys.put_at(Put(self.prefix + key, value, 0, 0), revision)

    def delete(self, *keys: bytes) -> Sliced[None]:
        """Deletes those of the keys that exist, at a new revision. They must be in order."""
        if records := [record for key in keys if (record := self.get(key))]:
            yield from self.keys.delete_at(records, self.keys.revision + 1)

    def body_to_delete(self, message_id: bytes) -> KeyValue | None:
        """Like every delete, this read is free, so that one request can end many large messages."""
        return self.keys.records.get(self.prefix + BODIES + message_id)

    def claim_of(self, index: KeyValue) -> KeyValue | None:
        return self.get(TAKEN + self.key_of(index))

    def delay_of(self, index_key: bytes, message_id: bytes) -> KeyValue | None:
        """Returns the message's key in delays/, if it has one."""
        return None if index_key.startswith(READY) else self.get(DELAYS + message_id)

    def tag(self, message_id: bytes) -> Tag | None:
        """Ignores tags, which any client can write, until `has_tags` is set. Otherwise, a log of
        cluster version 1 would replay to another state."""
        return self.stored_tag(message_id) if self.keys.has_tags else None

    def stored_tag(self, message_id: bytes) -> Tag | None:
        """Works like `tag`, for the operations that need cluster version 2 or later."""
        record = self.get(TAGS + message_id)
        return record and Tag.parse(message_id, record[VALUE])

    def put_tag(self, tag: Tag) -> None:
        self.put({TAGS + tag.message_id: tag.encode()})

    def tag_keys(self, message_id: bytes) -> tuple[bytes, ...]:
        """Returns the keys of the message's properties and of its tag."""
        tag = TAGS + message_id
        return (PROPERTIES + message_id, tag) if self.keys.has_properties else (tag,)

    def properties(self, message_id: bytes) -> Properties | None:
        """Until `has_properties` is set, a replica of release 0.3 may apply the same log."""
        record = self.get(PROPERTIES + message_id) if self.keys.has_properties else None
        return record and Properties.parse(record[VALUE])

    def put_properties(self, message_id: bytes, properties: Properties) -> None:
        self.put({PROPERTIES + message_id: properties.encode()})

    def group_limit(self, message_id: bytes) -> int:
        properties = self.properties(message_id)
        return properties.group_limit if properties else 0


def new_index(message_id: bytes, index_key: bytes, value: bytes) -> dict[bytes, bytes]:
    """Returns the keys and values that give a message this index key."""
    if index_key.startswith(TIMED):
        return {index_key: value, DELAYS + message_id: index_key}
    return {index_key: value}


def claims_and_note(index_value: bytes) -> tuple[int, bytes]:
    claims, note = split_value(index_value)
    return claims, note if len(note) <= rules.NOTE_BYTES_MAX else b""
