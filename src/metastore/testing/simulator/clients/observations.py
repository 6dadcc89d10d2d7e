"""Compares what all clients of a run have seen of the keys.

worker.py and watcher.py use this module. The checks are cheap enough for every result and every
event, at any read level. One version of a key must always look the same to all clients, and every
value that is read must have been written. metastore.testing.histories checks the order of
operations.
"""

from dataclasses import dataclass

from metastore.client.results import KeyValue
from metastore.testing.simulator.simulation import Violation


@dataclass(slots=True)
class Tally:
    """The number of puts of one counter."""

    started: int = 0
    done: int = 0  # acknowledged
    refused: int = 0  # certainly not applied


class Sightings:
    """Every method raises Violation if clients have seen different or impossible data."""

    def __init__(self) -> None:
        self.tallies: dict[bytes, Tally] = {}
        self._versions: dict[tuple[bytes, int], KeyValue] = {}  # by key and mod revision
        self._acknowledged: dict[tuple[bytes, int], tuple[bytes | None, str]] = {}
        self._writers: dict[bytes, bytes] = {}  # by value: the key to which it was written

    def will_write(self, key: bytes, value: bytes) -> None:
        self._writers[value] = key

    def see(self, item: KeyValue, client: str, revision: int) -> None:
        """Records an item that a client has read. `revision` is the revision of the store in the
        reply. Version 0 means that the key was deleted at this revision."""
        if not 0 < item.create_revision <= item.mod_revision and item.version:
            raise Violation(f"{client} read {item}, changed before it was created")
        if item.mod_revision > revision:
            raise Violation(f"{client} read {item} from a store at revision {revision}")
        recorded = self._versions.setdefault((item.key, item.mod_revision), item)
        if recorded != item:
            raise Violation(f"{client} read {item}; of the same revision somebody read {recorded}")
        self._check_against(item.key, item.mod_revision)
        if item.version and item.value and self._writers.get(item.value, item.key) != item.key:
            raise Violation(f"{client} read {item}, whose value was written to another key")
        if item.version and item.value and item.value not in self._writers:
            raise Violation(f"{client} read {item}, whose value nobody wrote")

    def acknowledge(self, key: bytes, value: bytes | None, revision: int, client: str) -> None:
        """Records an acknowledged put. If `value` is None, records an acknowledged deletion."""
        written = (value, client)
        recorded = self._acknowledged.setdefault((key, revision), written)
        if recorded != written:
            raise Violation(f"{client} wrote {key!r} at revision {revision}; so did {recorded[1]}")
        self._check_against(key, revision)

    def _check_against(self, key: bytes, revision: int) -> None:
        seen, written = self._versions.get((key, revision)), self._acknowledged.get((key, revision))
        if seen is None or written is None:
            return
        if (seen.value if seen.version else None) != written[0]:
            raise Violation(f"{written[1]} wrote {written[0]!r} to {key!r}; it was read as {seen}")

    def known_between(self, prefix: bytes, first: int, last: int) -> set[tuple[int, bytes]]:
        """Returns (revision, key) of all changes that any client has seen or made. `first` and
        `last` are included."""
        places = self._versions.keys() | self._acknowledged.keys()
        return {
            (revision, key)
            for key, revision in places
            if first <= revision <= last and key.startswith(prefix)
        }

    # Counters

    def tally(self, key: bytes) -> Tally:
        return self.tallies.setdefault(key, Tally())

    def check_counter(self, key: bytes, version: int, done_before: int, client: str) -> None:
        """Checks the result of a linearizable read. `done_before` is the number of puts that were
        acknowledged before the read began."""
        tally = self.tally(key)
        maximum = tally.started - tally.refused
        if not done_before <= version <= maximum:
            raise Violation(
                f"{client} read {key!r} with version {version}: {done_before} puts of it were "
                f"acknowledged before, and {maximum} at most can have been done"
            )
