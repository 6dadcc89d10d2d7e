"""Ends a message, whether it is done, dead, cancelled, replaced or expired."""

from collections.abc import Iterable

from metastore.engines.queues.groups import Groups
from metastore.engines.queues.keys import QueueKeys
from metastore.engines.queues.names import Names
from metastore.engines.records import KeyValue, Sliced
from metastore.transport.protocol.group_keys import Tag
from metastore.transport.protocol.queue_keys import CANCELLED


def end_message(
    queue: QueueKeys,
    message_id: bytes,
    tag: Tag | None,
    found: Iterable[KeyValue | None] = (),
    claim: KeyValue | None = None,
    *,
    is_dead: bool = False,
) -> Sliced[None]:
    """Deletes all keys of a message, lets its group continue, and releases its name. Must be called
    whenever a message loses its index key for good.

    `found` has its body, its key in delays/ and its index key, in this order, as far as they are
    left. A dead letter keeps its group and its properties for a requeue, but not its expiry."""
    keys = queue.keys
    revision = keys.revision + 1
    if records := [record for record in found if record]:
        yield from keys.delete_at(records, revision)
    if claim is not None:
        yield from keys.delete_at([claim], revision)
    if keys.has_properties and (mark := queue.get(CANCELLED + message_id)):
        yield from keys.delete_at([mark], revision)
    if tag is None:
        return
    properties = queue.properties(message_id) if is_dead else None
    if properties and properties.expires_ms:
        queue.put_properties(message_id, properties._replace(expires_ms=0))
    if is_dead and (tag.group or properties):
        queue.put_tag(tag._replace(name=b"", position=0))
    else:
        yield from queue.delete(*queue.tag_keys(message_id))
    if tag.group:
        yield from Groups(queue).leave(tag)
    if tag.name:
        yield from Names(queue).release(tag)
