"""Estimates what uses the space of a store, with a bounded number of reads.

The keys are divided into groups, such as the bodies of one queue. The node counts the keys of each
group, and the first values stand for all others.
"""

import re
import shlex
from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple

from metastore.base.user_text import printable
from metastore.client.client import Client
from metastore.health.findings import NOTE, Finding, size
from metastore.transport.protocol.group_keys import NAMES
from metastore.transport.protocol.operations import prefix_end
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
        b"_queues/",
        rb"(.+?)/#" + NAMES,
        "the unique names of the queue {!r}",
        "they stay while their messages wait and until their windows end, so add workers, shorten "
        "unique_for_s or raise quota_bytes; `{metastore} queues {name} --purge` deletes the "
        "expired names, and all waiting messages",
    ),
    _Kind(
        b"_queues/",
        rb"(.+?)/#[^/]*/?",
        "the queue {!r}",
        "see `{metastore} queues`; add workers for ready messages, delete ready or delayed ones "
        "with `{metastore} queues {name} --purge`, and discard dead letters, which cannot be "
        "requeued while the store is full",
    ),
    _Kind(b"_tasks/", b"()", "results of Django tasks", "lower the option result_ttl_s"),
)


class _Group(NamedTuple):
    end: bytes
    label: str
    advice: str


def check_space(client: Client, key_bytes: int, metastore: str) -> Iterator[Finding]:
    """Yields a note for each of the largest users of space. `key_bytes` is what the quota counts
    for a key in addition to its size in the store. `metastore` begins the advised commands."""
    sizes: Counter[tuple[str, str]] = Counter()
    start = b"\0"
    for _ in range(GROUPS_MAX):
        first = client.range(start, _NO_END, limit=1, keys_only=True, no_count=True).items
        if not first:
            break
        start, label, advice = _group_of(first[0].key, metastore)
        page = client.range(first[0].key, start, limit=SAMPLE_KEYS)
        sampled = [len(item.key) + len(item.value) for item in page.items] or [0]
        each_bytes = sum(sampled) // len(sampled) + RECORD_OVERHEAD_BYTES + key_bytes
        sizes[label, advice] += page.count * each_bytes
        if start == _NO_END:
            break
    else:
        yield Finding(NOTE, "there are too many prefixes to measure all of them", rule="space")
    for (label, advice), size_bytes in sizes.most_common(SHOWN_MAX):
        if size_bytes >= SHOWN_SHARE_MIN * sizes.total():
            text = f"about {size(size_bytes)} are used by {label}"
            yield Finding(NOTE, printable(text), printable(advice), rule="space")


def _group_of(key: bytes, metastore: str) -> _Group:
    """Returns the group that begins with this key."""
    for kind in _KINDS:
        if found := re.match(b"(.*?)" + kind.folder + kind.pattern, key, re.DOTALL):
            prefix, namespace, name = (_text(found[number]) for number in range(3))
            label = kind.label.format(name) + (f" in {namespace!r}" if namespace else "")
            advice = kind.advice.format(
                metastore=metastore, prefix=shlex.quote(prefix), name=shlex.quote(namespace + name)
            )
            return _Group(prefix_end(found[0]), label, advice)
    folder, separator, _ = key.partition(b"/")
    start = folder + separator if separator else key[:1]
    # The folder can be a namespace, whose queues and results are groups of their own.
    known = (namespace + kind.folder for namespace in (b"", start) for kind in _KINDS)
    inside = [one for one in known if one > key and one.startswith(start)]
    label = f"keys that start with {_text(start)!r}"
    return _Group(min(inside, default=prefix_end(start)), label, "delete those you no longer need")


def _text(name: bytes) -> str:
    return name.decode(errors="backslashreplace")
