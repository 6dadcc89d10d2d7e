"""Workers that watch all keys with a prefix, despite failures of nodes and links. Each worker
writes the changes of a round to a file after the round has ended.
"""

import json
import traceback
from collections import defaultdict
from typing import Any

from fault_runs.clients.workers import Shared
from fault_runs.records import END_KEY, PREFIX, Change, round_folder, round_of, write_lines

from metastore import Client, Event, MetastoreError, Watch

SUFFIX = ".changes"


class Watcher:
    """Watches until another thread calls `finish`. Checks the order of revisions. The check of the
    round finds missing changes.
    """

    def __init__(self, shared: Shared, client: Client, name: str) -> None:
        self.name = f"{shared.plan.name}-{name}"
        self._shared = shared
        self._watch: Watch = client.watch(PREFIX, prefix=True, start_revision=1, timeout_s=30)
        self._seen: defaultdict[int, list[Change]] = defaultdict(list)
        self._last_revision = 0
        self._ended_round = -1

    def run(self) -> None:
        try:
            for revision in self._watch.revisions():
                self._take(revision.revision, revision.events)
        except MetastoreError as error:
            self._shared.problems.append(f"{self.name} ended: {error!r}")
        except Exception:
            self._shared.problems.append(f"{self.name} died:\n{traceback.format_exc()}")

    def finish(self) -> None:
        self._watch.close()

    def _take(self, revision: int, events: tuple[Event, ...]) -> None:
        if revision <= self._last_revision:
            problem = f"{self.name}: revision {revision} after {self._last_revision}"
            self._shared.problems.append(problem)
        self._last_revision = revision
        self._shared.counts["watched revisions"] += 1
        for event in events:
            key, text = event.item.key.decode(), event.item.value.decode()
            if key == END_KEY:
                self._write_up_to(int(text))
                continue
            number = round_of(key)
            if number is None or event.item.mod_revision != revision:
                self._shared.problems.append(f"{self.name}: {event} in revision {revision}")
                continue
            change = Change(revision, event.kind, key, text, event.item.version)
            self._seen[number].append(change)

    def _write_up_to(self, ended: int) -> None:
        while self._ended_round < ended:
            self._ended_round += 1
            self._write(self._ended_round, SUFFIX)

    def write_late(self) -> None:
        """Writes the changes that arrived after the end of their rounds. Call this after the watch
        has finished.
        """
        for number in sorted(self._seen):
            self._write(number, ".late")

    def _write(self, number: int, suffix: str) -> None:
        path = round_folder(self._shared.plan.history, number) / f"{self.name}{suffix}"
        write_lines(path, [json.dumps(_as_list(change)) for change in self._seen.pop(number, [])])


def _as_list(change: Change) -> list[Any]:
    return [change.revision, change.kind, change.key, change.value, change.version]
