"""Participant keys, with which processes queue for a lock, an election or a job.

An etcd client's key is `<name>/<lease ID in hex>`. Our clients append `-<number in hex>`, because
their locks share a lease, followed by a Label. client/recipes/lock_queue.py reads and orders these
keys.
"""

import re
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from metastore.activity.reader import Item

# The part of a participant key after the name. A lease ID has at most 16 digits, and a sign.
SUFFIX = re.compile(rb"(-?[0-9a-f]{0,16})(?:-[0-9a-f]{0,16}(?:@[^/]*)?)?")
_LABEL = re.compile(rb"@([a-z]+)([0-9]{0,19}),([^/,]*),([0-9]{1,10}),([0-9]{1,14})\Z")
_LABEL_BYTES_MAX = 512  # enough for the longest host name (255 bytes) and the other fields
_NOT_IN_HOST = re.compile(r"[^\w.-]", re.ASCII)


class Label(NamedTuple):
    """The suffix of a participant key, which tells operators who created it. It is part of the key
    because the value of an election belongs to the application."""

    role: str  # "lock", "election" and so on
    capacity: int  # how many holders are allowed at a time; for a queue consumer, its concurrency
    host: str
    pid: int
    since_ms: int  # when the participant joined, as Unix time on its own clock

    def encode(self) -> bytes:
        capacity = "" if self.capacity == 1 else self.capacity
        host = _NOT_IN_HOST.sub("_", self.host)
        return f"@{self.role}{capacity},{host},{self.pid},{self.since_ms}".encode()


def label_or_none(key: bytes) -> Label | None:
    """Returns the label of a participant key. The keys of etcd clients have none."""
    if (found := _LABEL.search(key, max(0, len(key) - _LABEL_BYTES_MAX))) is None:
        return None
    role, capacity, host, pid, since_ms = (part.decode(errors="replace") for part in found.groups())
    return Label(role, int(capacity or 1), _NOT_IN_HOST.sub("_", host), int(pid), int(since_ms))


def name_or_none(key: bytes, lease_id: int) -> bytes | None:
    """Returns the name of the queue if this key of this lease is a participant key."""
    name, _, rest = key.rpartition(b"/")
    suffix = SUFFIX.fullmatch(rest)
    return name if name and lease_id and suffix and suffix[1] == b"%x" % lease_id else None


@dataclass(frozen=True, slots=True)
class Participant:
    """A process that holds or waits for a lock, an election or a job.

    Attributes:
        host: The host name, or None for an etcd client.
        pid: The process ID, or None for an etcd client.
        since: When the process started waiting or holding, or None for an etcd client. For the
            leader of an election, this is when it became a candidate.
        lease: The ID of the lease that the participant's key is attached to.
        fencing_token: The revision at which the participant's key was created.
    """

    host: str | None
    pid: int | None
    since: datetime | None
    lease: int
    fencing_token: int

    @property
    def process(self) -> str:
        """The host and the process ID, or the lease of an etcd client, for messages."""
        if self.host is None:
            return f"the etcd client with the lease {self.lease:x}"
        return f"{self.host}:{self.pid}"


def participant_of(participant: Item, since_ms: int = 0) -> Participant:
    if (label := label_or_none(participant.key)) is None:
        return Participant(None, None, None, participant.lease, participant.create_revision)
    # After a long wait, the value of a lock is the time at which it was acquired.
    if (
        label.role in ("lock", "semaphore")
        and participant.value.isdigit()
        and len(participant.value) <= 14
    ):
        since_ms = int(participant.value)
    since = utc_time(since_ms or label.since_ms)
    return Participant(label.host, label.pid, since, participant.lease, participant.create_revision)


def participants_by_name(items: Iterable[Item]) -> dict[bytes, list[Item]]:
    """Returns the participant keys among `items`, grouped by name and oldest first."""
    found = defaultdict(list)
    for item in sorted(items, key=lambda item: item.create_revision):
        if name := name_or_none(item.key, item.lease):
            found[name].append(item)
    return found


def utc_time(time_ms: int) -> datetime:
    """Raises OverflowError if the time is not between the years 1 and 9999."""
    return datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=time_ms)
