"""Estimates what fills a store, for `doctor` and the dashboard, with a bounded number of reads.

The keys are divided into groups, such as the bodies of one queue. The node counts the keys of each
group, and the first value stands for all others. The oldest values are often not typical, so the
ranges with the most keys are then split, and each part gets its own sample.
"""

import re
import shlex
from collections import Counter
from itertools import islice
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
SPLITS_MAX = 60  # each reads one more value, which can be larger than a megabyte
PROBES_MAX = 64  # the number of positions in a key at which a split is tried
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


class _Stratum(NamedTuple):
    """A range of keys, whose first key stands for all of them."""

    keys_count: int
    first_key: bytes
    end: bytes
    each_bytes: int
    use: SpaceUse


async def largest_uses(
    reader: Reader, store: StoreStatus, metastore: str = "metastore"
) -> tuple[list[SpaceUse], bool]:
    """Returns the largest uses of space, and whether there are too many prefixes to measure all of
    them. `metastore` begins the advised commands."""
    strata: list[_Stratum] = []
    start, is_partial = b"\0", False
    for _ in range(GROUPS_MAX):
        (first,) = await reader.read([first_keys(start, _NO_END, 1, keys_only=True)])
        if not first.items:
            break
        start, use = _group_of(first.items[0].key, metastore)
        strata += await _measure(reader, first.items[0].key, start, use)
        if start == _NO_END:
            break
    else:
        is_partial = True
    for _ in range(SPLITS_MAX):
        strata.sort()
        if not strata or strata[-1].keys_count < 2:
            break
        strata += await _split(reader, strata.pop())
    overhead_bytes = RECORD_OVERHEAD_BYTES + (KEY_BYTES if store.is_quota_derived else 0)
    sizes: Counter[SpaceUse] = Counter()
    for one in strata:
        sizes[one.use] += one.keys_count * (one.each_bytes + overhead_bytes)
    return [
        use._replace(size_bytes=size_bytes)
        for use, size_bytes in sizes.most_common(SHOWN_MAX)
        if size_bytes >= SHOWN_SHARE_MIN * sizes.total()
    ], is_partial


async def _measure(reader: Reader, start: bytes, end: bytes, use: SpaceUse) -> list[_Stratum]:
    """Returns the range as a stratum, unless it is empty."""
    (page,) = await reader.read([schema.range_(start, end, limit=1)])
    return [_Stratum(page.total, one.key, end, len(one.key + one.value), use) for one in page.items]


async def _split(reader: Reader, stratum: _Stratum) -> list[_Stratum]:
    """Divides a stratum at the earliest position in which a key differs from its first one. The
    store cannot find the middle of a range."""
    key, end = stratum.first_key, stratum.end
    ends = (prefix_end(key[:length]) for length in range(1, len(key) + 1))
    inside = (one for one in ends if one != _NO_END and (end == _NO_END or one < end))
    starts = [*islice(inside, PROBES_MAX), key + b"\0"]
    pages = await reader.read([first_keys(one, end, 1, keys_only=True) for one in starts])
    middle = next((item.key for page in pages for item in page.items), starts[-1])
    rest = await _measure(reader, middle, end, stratum.use)
    count = max(1, stratum.keys_count - sum(one.keys_count for one in rest))
    return [stratum._replace(keys_count=count, end=middle), *rest]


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
