"""Estimates what fills a store, for `doctor` and the dashboard, with a bounded number of reads.

The keys are divided into groups, such as the bodies of one queue. The node counts the keys of each
group, and the first values stand for all others. The oldest values are often not typical, so some
ranges are then split, and each part gets its own sample.
"""

import re
import shlex
from bisect import bisect_right
from collections import Counter
from itertools import islice
from typing import NamedTuple

from metastore.activity.queues import QUEUES, queue_prefix
from metastore.activity.reader import Reader, first_keys
from metastore.activity.search import find_namespaces
from metastore.health.findings import size
from metastore.transport.protocol import schema
from metastore.transport.protocol.detailed_status import StoreStatus
from metastore.transport.protocol.group_keys import NAMES
from metastore.transport.protocol.operations import prefix_end
from metastore.transport.protocol.quota_source import KEY_BYTES
from metastore.transport.protocol.rules import RECORD_OVERHEAD_BYTES

GROUPS_MAX = 1000
# The samples are small, because a single value can be several megabytes.
SAMPLE_KEYS = 4  # for each group
SPLITS_MAX = 100  # for the whole store; each reads one more value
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
        "see `{metastore} queues`; add workers for ready messages, delete all waiting ones "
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
    """A range of keys in one group, and the sizes of its first ones."""

    group: int
    use: SpaceUse
    end: bytes
    keys_count: int
    sizes: dict[bytes, int]

    @property
    def unread_count(self) -> int:
        return max(0, self.keys_count - len(self.sizes))

    @property
    def guessed_bytes(self) -> int:
        return self.unread_count * sum(self.sizes.values()) // len(self.sizes)


async def largest_uses(
    reader: Reader, store: StoreStatus, metastore: str
) -> tuple[list[SpaceUse], bool]:
    """Returns the largest uses of space, and whether there are too many prefixes to measure all of
    them. `metastore` begins the advised commands."""
    strata, is_partial = await _measure_groups(reader, metastore)
    overhead_bytes = RECORD_OVERHEAD_BYTES + (KEY_BYTES if store.is_quota_derived else 0)
    sizes: Counter[SpaceUse] = Counter()
    for one in await _refined(reader, strata):
        read_bytes = sum(one.sizes.values())
        sizes[one.use] += read_bytes + one.guessed_bytes + one.keys_count * overhead_bytes
    return [
        use._replace(size_bytes=size_bytes)
        for use, size_bytes in sizes.most_common(SHOWN_MAX)
        if size_bytes >= SHOWN_SHARE_MIN * sizes.total()
    ], is_partial


async def _measure_groups(reader: Reader, metastore: str) -> tuple[list[_Stratum], bool]:
    """Returns one stratum for each group, and whether there are more groups."""
    namespaces = (await find_namespaces(reader, b"")).prefixes
    folders = sorted(namespace + kind.folder for namespace in namespaces for kind in _KINDS)
    strata: list[_Stratum] = []
    end = b"\0"
    for group in range(GROUPS_MAX):
        (first,) = await reader.read([first_keys(end, _NO_END, 1, keys_only=True)])
        if not first.items:
            return strata, False
        end, use = _group_of(first.items[0].key, folders, metastore)
        count, sizes = await _sample(reader, first.items[0].key, end, SAMPLE_KEYS)
        if sizes:
            strata.append(_Stratum(group, use, end, count, sizes))
        if end == _NO_END:
            return strata, False
    return strata, True


async def _refined(reader: Reader, strata: list[_Stratum]) -> list[_Stratum]:
    """Half of the splits check the largest guesses, which can be too high. The others go to all
    groups in turn, because any guess can be too low."""
    splits: Counter[int] = Counter()
    for number in range(SPLITS_MAX):
        if not (unsure := [one for one in strata if one.unread_count]):
            break
        if number % 2:
            chosen = max(unsure, key=lambda one: one.guessed_bytes)
        else:
            chosen = max(unsure, key=lambda one: (-splits[one.group], one.unread_count))
            splits[chosen.group] += 1
        strata = [one for one in strata if one is not chosen] + await _split(reader, chosen)
    return strata


async def _sample(
    reader: Reader, start: bytes, end: bytes, count: int
) -> tuple[int, dict[bytes, int]]:
    """Returns the number of keys in a range, and the sizes of the first `count`."""
    (page,) = await reader.read([schema.range_(start, end, limit=count)])
    return page.total, {item.key: len(item.key) + len(item.value) for item in page.items}


async def _split(reader: Reader, stratum: _Stratum) -> list[_Stratum]:
    """Divides a stratum at the earliest position in which a key differs from the last one that was
    read. The store cannot find the middle of a range."""
    key, end = max(stratum.sizes), stratum.end
    ends = (prefix_end(key[:length]) for length in range(1, len(key) + 1))
    inside = (one for one in ends if one != _NO_END and (end == _NO_END or one < end))
    starts = [*islice(inside, PROBES_MAX), key + b"\0"]
    pages = await reader.read([first_keys(one, end, 1, keys_only=True) for one in starts])
    middle = next((item.key for page in pages for item in page.items), starts[-1])
    count, sizes = await _sample(reader, middle, end, 1)
    # Keys can have been deleted meanwhile.
    first_count = (
        max(len(stratum.sizes), stratum.keys_count - count) if sizes else len(stratum.sizes)
    )
    rest = [stratum._replace(keys_count=count, sizes=sizes)] if sizes else []
    return [stratum._replace(keys_count=first_count, end=middle), *rest]


def _group_of(key: bytes, folders: list[bytes], metastore: str) -> tuple[bytes, SpaceUse]:
    """Returns the end of the group that begins with this key, and the use to which it belongs.
    `folders` are the sorted beginnings of the kinds in all known namespaces."""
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
    at = bisect_right(folders, key)
    inside = [one for one in (*known, *folders[at : at + 1]) if one > key and one.startswith(start)]
    use = SpaceUse(
        f"keys that start with {_text(start)!r}", "delete those you no longer need", start
    )
    return min(inside, default=prefix_end(start)), use


def _text(name: bytes) -> str:
    return name.decode(errors="backslashreplace")
