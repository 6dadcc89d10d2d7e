"""Finds the namespaces that have jobs, queues or locks, using a bounded number of reads.

A namespace can be any prefix, and its clients may not write outside it, so the store has no list of
namespaces. The search treats the keys as a tree of folders. It reads the outer folders first and
gives each folder a share of the reads, so that a large folder cannot hide the others.
"""

import heapq
import re
from typing import NamedTuple

from metastore.activity.jobs import JOBS
from metastore.activity.locks import BLOCKING_KINDS, PREFIX_OF_KIND
from metastore.activity.queues import NAME_END, QUEUES
from metastore.activity.reader import Reader, first_keys
from metastore.transport.protocol.operations import prefix_end

PAGE_KEYS = 100
READS_MAX = 400  # enough to search a store with some 10,000 keys completely
READS_AT_ONCE = 20
SHARE = 8  # the search reads a folder this many times as often as one of its subfolders
NAMESPACES_MAX = 1000
_NO_END = b"\0"
_LOCK_FOLDERS = tuple(PREFIX_OF_KIND[kind] for kind in (*BLOCKING_KINDS, "election"))
_FOLDERS = (JOBS, QUEUES, *_LOCK_FOLDERS)
_LOCKS = re.compile(b"|".join(_LOCK_FOLDERS))
_JOBS = re.compile(rb"_jobs/(?=every/|once/|recent/)")
_SEPARATOR = re.compile(rb"[/:]")


class Namespaces(NamedTuple):
    """`is_partial` is True if the search has ended before it has seen all keys. `prefixes` are the
    namespaces with jobs or queues, and `lock_folders` are prefixes such as `shop/_locks/`."""

    prefixes: frozenset[bytes]
    is_partial: bool = False
    lock_folders: frozenset[bytes] = frozenset()


class _Part(NamedTuple):
    """The keys of a folder from `start` on. The part with the lowest rank is read next."""

    rank: int
    step: int  # added to `rank` after each read, so a larger step means fewer reads
    folder: bytes
    start: bytes


async def find_namespaces(reader: Reader, prefix: bytes = b"") -> Namespaces:
    """Returns `prefix`, and the namespaces that start with it."""
    found = {prefix}
    lock_folders = {prefix + folder for folder in _LOCK_FOLDERS}
    parts = [_Part(0, 1, prefix, prefix or b"\0")]
    reads_left = READS_MAX
    while parts and reads_left > 0 and max(len(found), len(lock_folders)) < NAMESPACES_MAX:
        chosen = [heapq.heappop(parts) for _ in range(min(len(parts), READS_AT_ONCE))]
        reads_left -= len(chosen)
        ranges = [
            first_keys(part.start, prefix_end(part.folder), PAGE_KEYS, keys_only=True)
            for part in chosen
        ]
        for part, page in zip(chosen, await reader.read(ranges), strict=True):
            await reader.checkpoint()
            for item in page.items:
                if span := _folder_span_or_none(item.key, len(prefix)):
                    found.add(item.key[: span[0]])
                elif item.lease and (locks := _LOCKS.search(item.key, len(prefix))):
                    lock_folders.add(item.key[: locks.end()])
            if page.more:
                for rest in _rest_of(part, page.items[-1].key, len(prefix)):
                    heapq.heappush(parts, rest)
    return Namespaces(frozenset(found), bool(parts), frozenset(lock_folders))


def _folder_span_or_none(key: bytes, start: int) -> tuple[int, int] | None:
    """Returns the position of the first folder of jobs or queues in the key, from `start` on.

    A regular expression would search for NAME_END again after each QUEUES, in quadratic time."""
    spans = [jobs.span()] if (jobs := _JOBS.search(key, start)) else []
    first = key.find(QUEUES, start)
    if first >= 0 and key.find(NAME_END, first + len(QUEUES) + 1) >= 0:
        spans.append((first, first + len(QUEUES)))
    return min(spans, default=None)


def _rest_of(part: _Part, last: bytes, prefix_bytes: int) -> list[_Part]:
    """Divides the keys of a part that follow the key `last`."""
    rank, step, folder, _ = part
    # Skip the other jobs or queues of this namespace, because one key is enough to find it.
    if span := _folder_span_or_none(last, prefix_bytes):
        inner, after = [], prefix_end(last[: span[1]])
    elif separator := _SEPARATOR.search(last, len(folder)):
        subfolder = last[: separator.end()]
        after = prefix_end(subfolder)
        inner = [_Part(rank + step * SHARE, step * SHARE, subfolder, last + b"\0")]
        # Most namespaces are folders. These reads find them behind any number of keys.
        inner += [_Part(rank, step, subfolder + name, subfolder + name) for name in _FOLDERS]
    else:
        inner, after = [], last + b"\0"
    is_inside = after != _NO_END and after.startswith(folder)
    return [*inner, _Part(rank + step, step, folder, after)] if is_inside else inner
