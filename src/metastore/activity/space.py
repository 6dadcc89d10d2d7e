"""Estimates what fills a store, for `doctor` and the dashboard, with a bounded number of reads.

The keys are divided into groups, such as the bodies of one queue. The node counts the keys of each
group, and the first values stand for all others.
"""

import re
import shlex
from collections import Counter
from typing import NamedTuple

from metastore.activity.queues import QUEUES, queue_prefix
from metastore.activity.reader import Reader, first_keys
from metastore.health.findings import size
from metastore.transport.protocol import schema
from metastore.transport.protocol.detailed_status import StoreStatus
from metastore.transport.protocol.group_keys import NAMES
from metastore.transport.protocol.operations import prefix_end
from metastore.transport.protocol.quota_source import KEY_BYTES
from metastore.transport.protocol.rules import RECORD_OVERHEAD_BYTES

GROUPS_MAX = 1000
# The number of keys sampled to estimate the total size under a prefix. The sample is small because
# a single value can be several megabytes.
SAMPLE_KEYS = 4
SHOWN_MAX = 3
SHOWN_SHARE_MIN = 0.05
_NO_END = b"\0"


class _Kind(NamedTuple):
    """Keys that MetaStore itself writes. `pattern` matches the rest of a group's prefix, and its
    first group is the `{}` in `label`."""

    folder: bytes
    pattern: bytes
    label: str
    advice: str


_KINDS = (
    _Kind(
        b"_celery/results/",
        b"()",
        "Celery results",
        "lower result_expires or set task_ignore_result; to free the space now, run "
        "`{metastore} --timeout 300 del {prefix} --prefix`",
    ),
    _Kind(b"_celery/chords/", b"()", "unfinished Celery chords", "run their remaining tasks"),
    _Kind(
        b"_limits/",
        b"()",
        "rate limit counters",
        "lower counters_max, or use shorter windows",
    ),
    _Kind(
        QUEUES,
        rb"(.+?)/#" + NAMES,
        "the unique names of the queue {!r}",
        "they stay while their messages wait and until their windows end, so add workers, shorten "
        "unique_for_s or raise quota_bytes; `{metastore} queues {name} --purge` deletes the "
        "expired names, and all waiting messages",
    ),
    _Kind(
        QUEUES,
        rb"(.+?)/#[^/]*/?",
        "the queue {!r}",
        "see `{metastore} queues`; add workers for ready messages, delete ready or delayed ones "
        "with `{metastore} queues {name} --purge`, and discard dead letters, which cannot be "
        "requeued while the store is full",
    ),
    _Kind(b"_tasks/", b"()", "results of Django tasks", "lower the option result_ttl_s"),
)


class SpaceUse(NamedTuple):
    """Keys that belong together, and how to free their space."""

    label: str
    advice: str
    prefix: bytes
    is_queue: bool = False
    size_bytes: int = 0

    @property
    def text(self) -> str:
        return f"about {size(self.size_bytes)} are used by {self.label}"


async def largest_uses(
    reader: Reader, store: StoreStatus, metastore: str = "metastore"
) -> tuple[list[SpaceUse], bool]:
    """Returns the largest uses of space, and whether there are too many prefixes to measure all of
    them. `metastore` begins the advised commands."""
    overhead_bytes = RECORD_OVERHEAD_BYTES + (KEY_BYTES if store.is_quota_derived else 0)
    sizes: Counter[SpaceUse] = Counter()
    start, is_partial = b"\0", False
    for _ in range(GROUPS_MAX):
        (first,) = await reader.read([first_keys(start, _NO_END, 1, keys_only=True)])
        if not first.items:
            break
        key = first.items[0].key
        start, use = _group_of(key, metastore)
        (page,) = await reader.read([schema.range_(key, start, limit=SAMPLE_KEYS)])
        sampled = [len(item.key) + len(item.value) for item in page.items] or [0]
        sizes[use] += page.total * (sum(sampled) // len(sampled) + overhead_bytes)
        if start == _NO_END:
            break
    else:
        is_partial = True
    return [
        use._replace(size_bytes=size_bytes)
        for use, size_bytes in sizes.most_common(SHOWN_MAX)
        if size_bytes >= SHOWN_SHARE_MIN * sizes.total()
    ], is_partial


def _group_of(key: bytes, metastore: str) -> tuple[bytes, SpaceUse]:
    """Returns the end of the group that begins with this key, and the use to which it belongs."""
    for kind in _KINDS:
        if found := re.match(b"(.*?)" + kind.folder + kind.pattern, key, re.DOTALL):
            whole, namespace, name = (_text(found[number]) for number in range(3))
            label = kind.label.format(name) + (f" in {namespace!r}" if namespace else "")
            advice = kind.advice.format(
                metastore=metastore, prefix=shlex.quote(whole), name=shlex.quote(namespace + name)
            )
            is_queue = kind.folder == QUEUES
            prefix = queue_prefix(found[1], found[2]) if is_queue else found[0]
            return prefix_end(found[0]), SpaceUse(label, advice, prefix, is_queue)
    folder, separator, _ = key.partition(b"/")
    start = folder + separator if separator else key[:1]
    # The folder can be a namespace, whose queues and results are groups of their own.
    known = (namespace + kind.folder for namespace in (b"", start) for kind in _KINDS)
    inside = [one for one in known if one > key and one.startswith(start)]
    use = SpaceUse(
        f"keys that start with {_text(start)!r}", "delete those you no longer need", start
    )
    return min(inside, default=prefix_end(start)), use


def _text(name: bytes) -> str:
    return name.decode(errors="backslashreplace")
