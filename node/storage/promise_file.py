"""Stores how long the promises of this node last, so that the node keeps them after a restart.

A leader can serve reads by its lease, because a quorum has promised to elect no other leader for
some time (decision 0027). A restarted node must assume that it has just made such a promise. The
promise lasts for the election timeout of the former process, whose settings may have differed.
"""

from contextlib import suppress

from metastore.engines.contract import StorageFailed
from metastore.engines.files import Files
from metastore.node.settings.schema import Settings

PROMISE_FILE = "promise"


class PromiseFile:
    """The file is written only at the first start, and after a change of the election timeout.

    `former_ticks` is the time from the start on in which a former promise may still be valid.
    The constructor raises StorageFailed if the file cannot be read or written."""

    def __init__(self, files: Files, settings: Settings, *, is_restart: bool) -> None:
        self._files = files
        self._path = settings.data_dir / PROMISE_FILE
        self._own_ms = settings.election_timeout_ticks * settings.tick_ms
        try:
            stored_ms = self._read_ms()
            if stored_ms < self._own_ms:
                self._write()
        except OSError as error:
            raise StorageFailed(f"updating {self._path}: {error}") from error
        self._must_shorten = stored_ms > self._own_ms
        former_ms = (stored_ms or self._own_ms) if is_restart else 0
        self.former_ticks = -(-former_ms // settings.tick_ms)

    def on_tick(self, ticks: int) -> None:
        """Stores a shorter time when the former promise has ended, and not earlier, because the
        node can restart again. `ticks` is the time since the start."""
        if self._must_shorten and ticks >= self.former_ticks:
            self._must_shorten = False
            with suppress(OSError):  # the next start then only waits longer than necessary
                self._write()

    def _read_ms(self) -> int:
        """Returns 0 if the file is missing or contains no number."""
        with suppress(FileNotFoundError, ValueError), self._files.open_read(self._path) as file:
            return int(file.read())
        return 0

    def _write(self) -> None:
        self._files.make_directory(self._path.parent)
        self._files.write_atomically(self._path, [b"%d\n" % self._own_ms])
